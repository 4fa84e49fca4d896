"""Exercises in which the learner finds a leaked API key, uses the key, and repairs the leak.

Start reading at `leak.py`, which has the logic that these exercises share.
"""
