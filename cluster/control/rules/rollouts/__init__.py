"""Rollouts: bringing a new version or new settings to the tasks, a few at a time.

A wrong password would stop every replica at once. A rollout therefore releases the change to one
group of tasks, waits for their reports, and then continues, pauses or rolls back.

    rollouts       creates a rollout, and finds the tasks that it affects; begin here
    progress       the state machine: the next step, from the tasks' states
    target_states  the state of one task, from its agent's reports
    proofs         records which tasks have yet to be seen working with a new version
    rollbacks      the writes that restore the previous version or spec
    windows        advances a large rollout without re-evaluating all of its tasks
    waits          says what an unfinished rollout waits for
    outcomes       says whether programs survive a change that is delivered
    causes         records why a rollout has stopped, and puts that into words
    visibility     hides the errors of services that an operator cannot see
"""
