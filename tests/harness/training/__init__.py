"""Runs the lab, its tour and its lessons as a learner would."""
