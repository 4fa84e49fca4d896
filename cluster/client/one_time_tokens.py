"""Hands a new one-time token to the user, and replaces a token whose response was lost.

A manager sends a token only once. If that response is lost, the response to the repeated request
describes the token, but does not contain it. Nobody has such a token, so it is replaced.
"""

from argparse import Namespace
from collections.abc import Callable
from contextlib import nullcontext, suppress

from strongroom.cluster.client.credentials import ReservedFile, show_once
from strongroom.cluster.client.output import ExitCode, print_json, tell
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.tokens import OneTimeToken
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def deliver_token[Issued: OneTimeToken](
    args: Namespace,
    create: Callable[[], Issued],
    replace: Callable[[Issued], Issued],
    advise: Callable[[Issued], str],
    expiry: Callable[[Issued], str | None],
) -> ExitCode:
    """Create a token and print it, or write it to the file that `--output` names.

    `create` sends the request. If the response lacks the token, `replace` revokes that token and
    creates another. If that fails too, `advise` says how the user can do it. `expiry` reads the
    expiry time from the response.
    """
    with nullcontext() if args.output in {None, "-"} else ReservedFile(args.output) as file:
        response = create()
        if not response.get("token"):
            with suppress(errors.ClusterError, TimeoutError):
                response = replace(response)
        issued: OneTimeToken = response
        if not (text := issued.get("token")):
            raise errors.OutcomeUnknown(
                "the token was created, but the response that contained it was lost; "
                + advise(response)
            )
        if file is not None:
            file.write(SecretBytes(text.encode()))
    if args.format == "json":
        # Without a file, the JSON contains the token, because nothing else is printed.
        print_json({key: value for key, value in response.items() if key != "token" or not file})
    elif file is None:
        show_once(SecretBytes(text.encode()))
    elif not args.quiet:
        tell(args, f"token written to {args.output}; it expires {expiry(response) or 'soon'}")
    return ExitCode.DONE
