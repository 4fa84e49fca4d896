"""`strongroom operator admit` and `strongroom operator login`."""

from argparse import Namespace
from datetime import datetime
from typing import TYPE_CHECKING

from strongroom.cluster.cli.people.operator import add_context_name
from strongroom.cluster.cli.shared.arguments import Verbs, not_empty, set_api_handler
from strongroom.cluster.cli.shared.bulk import for_each
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.output import print_result, say
from strongroom.cluster.protocol.api.sign_on import admit_operator
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.parsing import flag

if TYPE_CHECKING:
    from strongroom.cluster.features.sign_on.login_address import LoginAddress


def add_verbs(verbs: Verbs) -> None:
    """Add `operator admit` and `operator login`."""
    admit = verbs.add_parser(
        "admit",
        help="allow an operator who was removed, or who used a former provider, to log in through "
        "single sign-on again",
        description="Run it once for each removed operator who may return. It is also needed "
        "after a restore. After a change of the provider or client id, it hands an operator and "
        "their teams over to the person who signs on with the same claim.",
    )
    admit.add_argument(
        "--subject",
        type=not_empty,
        help="hand the operator over to the person with this subject, which a refused login prints",
    )
    admit.add_argument("names", metavar="NAME", nargs="+", help="one or more operator names")
    set_api_handler(admit, _admit, admin_socket=True)

    login = verbs.add_parser(
        "login",
        help="log in through the identity provider or directory, for a limited time",
        description="Opens the provider's login page in a browser, or with --user asks for your "
        "directory password. Your private key is generated on this machine and never leaves it.",
    )
    login.add_repeatable(
        "--manager",
        type=flag(_login_address),
        metavar="ADDRESS",
        help="a manager's address, as `strongroom sign-on show` prints it; needed for the first "
        "login; repeatable",
    )
    method = login.add_mutually_exclusive_group()
    method.add_argument(
        "--user",
        metavar="NAME",
        help="your name in the LDAP directory; the password comes from a prompt or standard input",
    )
    method.add_argument(
        "--device", action="store_true", help="show a code to enter in a browser on another machine"
    )
    login.add_switch(
        "--no-browser", help="print the login page's address instead of opening a browser"
    )
    add_context_name(login)
    login.set_defaults(run=_login)


def _login_address(text: str) -> LoginAddress:
    from strongroom.cluster.features.sign_on.login_address import LoginAddress

    return LoginAddress.parse(text)


def _admit(args: Namespace) -> int:
    if args.subject and len(args.names) > 1:
        raise InvalidRequest("--subject is one person's; give one name with it")
    connection = connect(args)

    def admit(name: str) -> None:
        response = connection.send(admit_operator(name, subject=args.subject or ""))
        whom = response.get("handed_to")
        outcome = f"passes to {whom}" if whom else "may sign on again"
        print_result(args, response, f"operator {name} {outcome}", name=response.get("name"))

    return for_each(connection, args.names, admit)


def _login(args: Namespace) -> None:
    from strongroom.cluster.features.sign_on.login_command import login

    context = login(
        args.manager,
        args.context,
        user=args.user,
        device=args.device,
        opens_browser=not args.no_browser,
    )
    until = datetime.fromtimestamp(context.not_after).astimezone().strftime("%Y-%m-%d %H:%M")
    say(f"signed on as {context.operator} ({context.role}) until {until}; context {context.name}")
