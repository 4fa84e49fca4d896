"""Keeps the web UI with the operator and the cluster for which it was started.

A page stays open for days. Meanwhile another terminal may choose another context, or give the
context's name to another login. The page must follow neither: whoever sits at it would get that
operator's rights, and an open form would change another cluster. But it must follow a renewal or a
new login of its own operator, so the context's file is read for each request.
"""

from argparse import Namespace
from contextlib import suppress

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.context_files import Context, ContextFiles, read_settings
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import ClusterError, Conflict


class _FilesOfOneOperator(ContextFiles):
    """Loads only the credentials of one operator in one cluster.

    The check is here because a connection also reloads its context between two attempts.
    """

    def __init__(self, first: Context) -> None:
        super().__init__(read_settings())
        self._first = first

    def load(self, name: str) -> Context:
        context, first = super().load(name), self._first
        if (context.operator, context.trust_domain) != (first.operator, first.trust_domain):
            raise Conflict(
                f"this page was started for operator {first.operator}, but context {name} now "
                "belongs to another operator or cluster; to use it, start `strongroom ui` again"
            )
        return context


class Identity:
    """The context of a running web UI: the one that was chosen when it started.

    If there was none, as in an exercise that begins with a restore, it is the first that appears.
    """

    def __init__(self, args: Namespace) -> None:
        self._args = args
        self._first: Context | None = None
        with suppress(ClusterError):  # each page reports it
            self._load_first()

    def connect(self) -> Connection:
        """Return a connection with the context's present certificate.

        Raises Conflict if the context now belongs to another operator or cluster.
        """
        first = self._load_first()
        files = _FilesOfOneOperator(first)
        connection = Connection(files, files.load(first.name), Clock(), Entropy())
        connection.verbose = getattr(self._args, "verbose", False)
        return connection

    def choose_flag(self) -> str | None:
        """Return the `--context` that a command needs to reach this cluster from any terminal."""
        given: str | None = self._args.context
        if given or self._first is None:
            return given
        with suppress(ClusterError, OSError):
            if ContextFiles(read_settings()).names() == [self._first.name]:
                return None
        return self._first.name

    def _load_first(self) -> Context:
        if self._first is None:
            self._first = ContextFiles(read_settings()).chosen(self._args.context)
        return self._first
