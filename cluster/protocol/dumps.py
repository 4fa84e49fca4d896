"""Keeps a process's memory, with its values and keys, out of core dumps.

The kernel offers two means (core(5), prctl(2)):

- A process that is not *dumpable* gives no dump, and other processes of its uid cannot read it.
  Executing a program or changing the uid resets this flag.
- RLIMIT_CORE is inherited by programs. A piped crash handler gets a dump at every limit except
  1 byte, even at 0. So the hard limit is never lowered below 1, and a hard limit of 0 leaves only
  the flag.

The launchers of hooks and etcd import no Strongroom module, and set the limit themselves. This
module is not in `host`, because one more package would take `get` beyond its benchmark's target.
"""

import resource

_PR_SET_DUMPABLE = 4


def forbid_dumps(soft_limit: int | None = None, *, prefers_limit: bool = False) -> OSError | None:
    """Make this process non-dumpable. Return the error if the system refuses that.

    A `soft_limit`, 0 or 1, also keeps this process and its programs from raising their limit above
    1 byte. Without one, programs get the limits that this process was started with.

    With `prefers_limit`, the flag is set only if the limit could not be set to 1. That saves the
    import of ctypes, which takes longer than the request of `strongroom-agent get`.
    """
    hard = 0 if resource.getrlimit(resource.RLIMIT_CORE)[1] == 0 else 1
    if soft_limit is not None:
        resource.setrlimit(resource.RLIMIT_CORE, (min(soft_limit, hard), hard))
    if prefers_limit and soft_limit == hard == 1:
        return None
    try:
        import ctypes  # noqa: PLC0415  # see above

        prctl = ctypes.CDLL(None, use_errno=True).prctl
        if prctl(_PR_SET_DUMPABLE, *[ctypes.c_ulong(0)] * 4) == 0:
            return None
        error = OSError(ctypes.get_errno(), "prctl is refused")
    except (ImportError, AttributeError):  # a Python without libffi, or not Linux
        error = OSError("prctl is missing")
    resource.setrlimit(resource.RLIMIT_CORE, (hard, hard))
    return error
