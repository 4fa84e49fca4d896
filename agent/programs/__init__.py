"""Starts and restarts a service's program, for `strongroom-agent exec`.

The subfolders confine, monitor and notify programs. Do not move the modules of this folder: an
`exec` that still runs after an upgrade imports some of them when it next starts its program.
"""
