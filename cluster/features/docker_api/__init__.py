"""Docker's API on port 7443, translated into the operations of `/v1`.

It needs the feature `events`.
"""
