"""The ways in which a node can differ from the model."""

from typing import Final

KINDS: Final = {
    "outsider-reads": "an account reads a file, or uses a socket, that is not meant for it",
    "detached-in-place": "a detached secret is among the current files",
    "detached-in-old-set": "a detached secret is in an old generation",
    "removed-readable": "a file of a removed service is readable",
    "lapsed-readable": "a file is readable after the end of its lease",
    "lease-cancelled": "a current file that is no longer assigned outlives its lease",
    "replaced-readable": "a replaced value is readable after its minute",
    "wrong-content": "a name leads to an old value, or to one that it never had",
    "socket-serves-lapsed": "a socket serves an assigned file after the end of its lease",
    "socket-serves-other": "a socket serves anything else that is not a current file",
    "file-missing": "an account cannot read a file that it is owed",
    "marker-missing": "a mount has lost an assigned file, but lacks `..incomplete`",
    "marker-stays": "a mount still has `..incomplete` after a successful update",
    "socket-refuses": "a socket refuses a file that is owed",
    "minute-cut-short": "a replaced value is gone before its minute has passed",
    "descriptor-not-emptied": "a program can still read a removed file that it had opened",
    "descriptor-emptied": "an open file was emptied although it never changed",
    "agent-blocks": "the agent waits for a program's lease or lock",
    "agent-fails": "the agent raises an exception, hangs, or sends messages without end",
}


class Violation(Exception):  # noqa: N818  # the word of the other searches
    def __init__(self, kind: str, detail: str) -> None:
        assert kind in KINDS, kind
        super().__init__(f"{kind}: {detail}")
        self.kind = kind
