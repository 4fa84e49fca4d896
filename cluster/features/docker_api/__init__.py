"""Docker's API on port 7443, translated into the operations of `/v1`.

`strongroom context export` writes the files for its clients.
It needs the feature `events`.
"""
