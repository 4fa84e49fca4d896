"""Starts and restarts a service's program, for `strongroom-agent exec`.

The subfolders confine, monitor and notify programs. Do not move the modules of this folder: an
`exec` that waits for its secrets during an upgrade imports some of them afterwards.
"""
