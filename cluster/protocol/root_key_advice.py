"""What to do about the managers that a rotation of the root key waits for.

Both `strongroom key rotate --root` and `strongroom status` say it.
"""

from collections.abc import Collection, Sequence


def advise_on_root_key(waiting: Sequence[str], running: Collection[str]) -> str:
    """Return the text after "waiting for": the managers' names, and what to do about them."""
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
