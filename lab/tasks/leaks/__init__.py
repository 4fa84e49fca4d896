"""Tasks in three steps: find a leaked key, use it, and repair the leak. Start at `leak.py`."""
