"""Builds the messages that tell an operator how to replace an expired or rejected certificate."""

import os
import pwd
import shlex
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.client.context_files import Context, ContextFiles
from strongroom.cluster.protocol.certificate_dates import CLOCK_ADVICE, describe_dates
from strongroom.cluster.protocol.fallback_addresses import has_local_manager

WRAPPED_CONTEXT: Final = "STRONGROOM_WRAPPED_CONTEXT"
"""The environment variable in which the small cluster's wrapper script names its context.

Advice on renewing that context omits sudo, because the script can already use the admin socket.
"""


def read_beginning_s(context: Context) -> float:
    """Return when the context's certificate becomes valid, in Unix seconds."""
    from cryptography import x509

    leaf = x509.load_pem_x509_certificate(context.chain_pem.encode())
    return leaf.not_valid_before_utc.timestamp()


def describe_expiry(context: Context, files: ContextFiles, now_s: float | None = None) -> str:
    """Return the error message for an expired operator certificate, with advice on renewal.

    In the message, backticks mark only a command that the user can run without an admin.
    """
    ended = f"the certificate of operator {context.operator} has expired"
    if context.sign_on is not None:
        ended = f"the sign-on of operator {context.operator} has ended"
    with suppress(ValueError):  # a damaged certificate needs the same command
        ended += f" ({describe_dates(read_beginning_s(context), context.not_after, now_s)})"
        return f"{ended}; if that time is right, {_advise_renewal(context, files)}"
    return f"{ended}; {_advise_renewal(context, files)}"


def describe_refusal(context: Context, files: ContextFiles, now_s: float) -> str:
    """Return the error message for a certificate that a manager rejected in the TLS handshake.

    TLS gives no reason, so the message shows the validity dates and the likely fixes.
    """
    dates = describe_dates(read_beginning_s(context), context.not_after, now_s)
    return (
        f"the manager does not accept this certificate ({dates}); {CLOCK_ADVICE}; if they are "
        f"right, {_advise_renewal(context, files)}"
    )


def _advise_renewal(context: Context, files: ContextFiles) -> str:
    if context.sign_on is not None:
        user = ("--user", context.sign_on.user) if context.sign_on.user else ()
        login = shlex.join(("strongroom", "operator", "login", "--context", context.name, *user))
        return f"run `{login}`"
    renew = f"operator renew {context.operator} --context {context.name}"
    if os.environ.get(WRAPPED_CONTEXT) == context.name:
        return f"run `strongroom {renew}`"
    if context.role != "admin" or not has_local_manager():
        return advise_new_token(context)
    if os.getuid() != 0:
        return (
            f"run `{_format_sudo(files)} {renew} --for-caller` (without sudo, see "
            "docs/how-to/nodes.md#expired-certificates)"
        )
    program = _format_sudo(files) if "SUDO_USER" in os.environ else shlex.quote(_find_program())
    return f"run `{program} {renew}`"


def advise_new_token(context: Context) -> str:
    """Return advice on enrolling again with a new token, which needs no root access."""
    return (
        f"run `strongroom operator enrol --again --context {context.name}` and enter a new token; "
        f'an admin creates it with "strongroom operator add {context.operator} --again", as does '
        "root on a manager with --admin-socket"
    )


def advise_refused_admin(context: Context) -> str:
    """Return how an admin gets back in if there is no other admin to ask.

    A manager does not tell a refused caller whether their operator still exists, and no command
    serves both cases. So each piece of advice names the event after which it works.
    """
    removed = f"if the last admin was removed, {_advise_new_admin(context)}"
    if context.sign_on is not None:
        return removed
    return (
        f"if a restore made {context.operator} the admin, choose its new context from `strongroom "
        f"context ls`, or run `strongroom operator renew {context.operator} --context "
        f"{context.name}` as root on a manager; {removed}"
    )


def _advise_new_admin(context: Context) -> str:
    if context.sign_on is None:
        name, enrol = context.operator, f"--again --context {context.name}"
    else:
        name, enrol = "NAME", "--manager HOST:7444 --context NEW_NAME"
    return (
        f"run `strongroom operator add {name} --role admin --admin-socket` as root on one of this "
        f"cluster's managers, then `strongroom operator enrol {enrol}` with its token"
    )


def _format_sudo(files: ContextFiles) -> str:
    """Return the shell command that runs this program under sudo with the user's contexts.

    The command uses explicit paths, because sudo resets PATH, HOME and XDG_CONFIG_HOME.
    """
    config_home = files.directory.parents[1]
    variables = ["env", f"XDG_CONFIG_HOME={config_home}"]
    with suppress(KeyError):
        if config_home == Path(pwd.getpwuid(os.getuid()).pw_dir, ".config"):
            variables = []
    return shlex.join(("sudo", *variables, _find_program()))


def _find_program() -> str:
    called = Path(sys.argv[0]).absolute()
    return str(called if called.name == "strongroom" else Path(sys.prefix, "bin/strongroom"))
