"""Rules for a store whose latest writes may be missing.

Writes go missing in a restore, in a quorum recovery, or when a manager is reverted to a snapshot.
Such a store could bring back a node that was evicted, or take away a version that a program uses.
So nodes keep their files and get nothing new until an operator has checked and admitted them.

    restored     which work is paused after a restore or a quorum recovery; begin here
    pause        which secrets that pause holds up, for reports
    nodes_ahead  nodes that have seen writes which the store lacks, a sign of a revert
    admission    what changes when an operator admits a node
"""
