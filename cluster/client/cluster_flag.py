"""Adds the flag that names the cluster to the commands that a message suggests.

An operator pastes advice as it is printed. If `--context staging` chose the cluster, advice without
that flag would change another one. So messages are written without the flag, and the functions that
print them, and the web page, add it here. Source: docs/design/advice.md#the-cluster.
"""

import os
import re
from contextvars import ContextVar
from typing import Final, NamedTuple

from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from strongroom.cluster.protocol.dev_paths import get_dev_directory

UNKNOWN_CONTEXT: Final = "CONTEXT"
"""A placeholder for a cluster whose context is not known. Pasted as it is, it changes nothing."""

# A test compares these three patterns with the parsers. All other commands take only a context.
_NEEDS_NO_CLUSTER: Final = (
    r"(completion|compose (up|down|metadata)|context(?! export)|dev|help|lab|setup"
    r"|backup (export|ls|verify)|manager (run|promote|demote)|operator (enrol|login))( |$)"
)
_TAKES_ONLY_SOCKET: Final = (
    r"(audit archives|backup restore|doctor|hook (add|rm)|init|join|operator renew|store|unlock)"
    r"( |$)"
)
_TAKES_EITHER: Final = (
    r"(audit (query|tail|verify)|backup (create|lost|rights)|hook ls|key rotate|manager (ls|rm)"
    r"|node (admit|evict|exposure|ls|rm)|operator (add|admit|leftovers|ls|rm)"
    r"|sign-on (rm|show)|status|token)( |$)"
)
_QUOTED: Final = r"(?<![^ (])(?:`(?:'[^']*'|[^`'])+`|'strongroom [^']+(?<! )')"
"""Matches code in backticks, and a command that `quote_as_text` has quoted."""
_COMMAND: Final = r"(?:^ *|[|&] |sudo )strongroom((?: (?!-- )(?:'[^']*'|[^\s'|&;<>#()])+)+)"
"""Matches one `strongroom` command of a shell line, up to the next operator of the shell."""


class ClusterFlag(NamedTuple):
    """The value of `--context` or `--admin-socket` that suggested commands must repeat."""

    context: str | None = None
    admin_socket: str | None = None
    is_outside: bool = False
    """Whether the socket's manager has yet to join, so that the socket reaches no cluster."""
    is_serving: bool = False
    """Whether the socket's manager serves, so that `unlock` is meant for another manager."""
    is_placeholder: bool = False
    """Whether `context` is `UNKNOWN_CONTEXT`, which the user must fill in."""
    needs_sudo: bool = False
    """Whether the user reached the admin socket with sudo, which the next command needs too."""

    def add_to_message(self, message: str) -> str:
        """Return `message` with the flag in its commands: quoted ones, or one that is indented."""
        if (
            not (self.context or self.admin_socket or self.needs_sudo)
            or "strongroom " not in message
        ):
            return message
        if message.startswith("  strongroom "):
            return self.add_to_line(message)
        return re.sub(
            _QUOTED,
            lambda found: found[0][0] + self.add_to_line(found[0][1:-1]) + found[0][-1],
            message,
        )

    def add_to_line(self, line: str) -> str:
        """Return a shell line with the flag in each `strongroom` command that needs it."""
        line = re.sub(_COMMAND, lambda found: found[0] + self._format_for(found[1].lstrip()), line)
        uses_socket = self.needs_sudo and re.match(
            f"strongroom ({_TAKES_ONLY_SOCKET}|.* --admin-socket( |$))", line
        )
        return f"sudo {line}" if uses_socket else line

    def _format_for(self, command: str) -> str:
        """Return what to append to `command`, which lacks the program's name."""
        import shlex  # most commands print no advice, and start faster without it

        words, socket = command.split(), self.admin_socket
        is_usual_socket = socket in {None, DEFAULT_ADMIN_SOCKET}
        if words[-1] == "--admin-socket":
            return "" if is_usual_socket else f" {shlex.quote(str(socket))}"
        flags = {word.partition("=")[0] for word in words}
        if flags & {"--context", "--admin-socket", "--help", "--version"}:
            return ""
        if self.is_serving and words[0] == "unlock":
            return ""
        if re.match(_TAKES_ONLY_SOCKET, command):
            return "" if is_usual_socket else f" --admin-socket {shlex.quote(str(socket))}"
        if socket and not self.is_outside and re.match(_TAKES_EITHER, command):
            return f" --admin-socket {shlex.quote(socket)}"
        if self.context and not re.match(_NEEDS_NO_CLUSTER, command):
            return f" --context {shlex.quote(self.context)}"
        return ""


CLUSTER_FLAG: Final = ContextVar("CLUSTER_FLAG", default=ClusterFlag())  # noqa: B039  # immutable
"""The flag of the running command."""


def add_flag(message: str) -> str:
    """Return `message` with the running command's flag in the commands that it suggests."""
    return CLUSTER_FLAG.get().add_to_message(message)


def note_local_manager(admin_socket: str, *, is_serving: bool) -> None:
    """Adapt the running command's advice to the manager that answered on `admin_socket`."""
    # Only the installed program, which has the usual socket, is on sudo's PATH.
    is_installed = admin_socket == DEFAULT_ADMIN_SOCKET and not get_dev_directory()
    needs_sudo = is_installed and "SUDO_UID" in os.environ
    CLUSTER_FLAG.set(CLUSTER_FLAG.get()._replace(is_serving=is_serving, needs_sudo=needs_sudo))


def choose_flag(context: str | None, admin_socket: str | None = None) -> ClusterFlag:
    """Return the flag for a command that was given these values of the two flags.

    With several contexts, STRONGROOM_CONTEXT counts like the flag, since the next shell may lack
    it. An admin socket does not say which of them belongs to its cluster.
    """
    if admin_socket and not context:
        return choose_placeholder()._replace(admin_socket=admin_socket)
    if not context and os.environ.get("STRONGROOM_CONTEXT"):
        names, named = _load_contexts()
        context = named if len(names) > 1 else None
    return ClusterFlag(context, admin_socket)


def choose_placeholder() -> ClusterFlag:
    """Return the flag for advice about a cluster that the command reached without a context."""
    names, _ = _load_contexts()
    return ClusterFlag(UNKNOWN_CONTEXT, is_placeholder=True) if len(names) > 1 else ClusterFlag()


def choose_flag_for_new(context: str) -> ClusterFlag:
    """Return the flag for advice about the cluster whose `context` was just created."""
    names, named = _load_contexts()
    return ClusterFlag(None if names == [context] and named in {None, context} else context)


def _load_contexts() -> tuple[list[str], str | None]:
    """Return the names of the user's contexts, and the one that the environment chooses."""
    from strongroom.cluster.client.context_files import ContextFiles, read_settings
    from strongroom.cluster.protocol.errors import NotFound

    try:
        settings = read_settings()
        return ContextFiles(settings).names(), settings.context
    except NotFound, OSError:  # a command that needs the contexts reports that itself
        return [], None
