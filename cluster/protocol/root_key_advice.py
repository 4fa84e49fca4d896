"""Builds the advice that is shown when a root key rotation is waiting for some managers.

Both `strongroom key rotate --root` and `strongroom status` print this advice.
"""

from collections.abc import Collection, Sequence


def advise_on_root_key(waiting: Sequence[str], running: Collection[str]) -> str:
    """Return advice about the managers in `waiting`, which have not saved the new root key.

    The advice depends on whether a manager is in `running`. The text is printed after the words
    "waiting for". Example: "m2, m3: start and unlock them, or ...".
    """
    stopped = [name for name in waiting if name not in running]
    unable = [name for name in waiting if name in running]
    advice = []
    if stopped:
        advice.append(
            f"{', '.join(stopped)}: start and unlock them, or remove them with `strongroom "
            "manager rm NAME`"
        )
    if unable:
        advice.append(
            f"{', '.join(unable)} (running) to save the new key: if this lasts, free 1 MiB of disk "
            "space in the data directory there, or see the manager's log"
        )
    return "; and for ".join(advice)
