"""Builds the advice that is shown when a root key rotation is waiting for some managers.

Both `strongroom key rotate --root` and `strongroom status` print this advice.
"""

from collections.abc import Collection, Sequence


def advise_on_root_key(waiting: Sequence[str], running: Collection[str]) -> str:
    """Return a text that names the managers that delay a root key rotation, with advice.

    `waiting` names the managers that have not saved the new key. The advice for a manager depends
    on whether it is in `running`. The text is meant to follow the words "waiting for".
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
