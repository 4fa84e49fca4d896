#!/bin/sh
# Start workers until the kernel kills one. Each is smaller than the manager, its etcd and the agent.
# Their code is locked in memory: otherwise an emulated machine would thrash for minutes before the first kill.
exec python3 -S - <<'PYTHON'
import ctypes, os, select, signal

ctypes.CDLL(None).mlockall(1)  # MCL_CURRENT; the workers do not inherit it
is_full, report_full = os.pipe()
while True:
    if os.fork() == 0:
        memory = b"x" * (12 << 20)
        os.write(report_full, b".")
        signal.pause()
    if select.select([is_full], [], [], 1)[0]:
        os.read(is_full, 1)
    if os.waitpid(-1, os.WNOHANG)[0]:
        break
PYTHON
