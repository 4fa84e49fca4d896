"""Tasks about a leaked key: find it, use it, and repair the leak. Start at `leak.py`."""
