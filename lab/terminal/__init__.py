"""What the learner sees: the narration, and the commands that the lab runs."""
