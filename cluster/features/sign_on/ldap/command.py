"""The LDAP commands: `sign-on set --ldap`, `sign-on test` and `operator login --user`."""

from argparse import Namespace
from typing import TYPE_CHECKING, Final

from strongroom.cluster.cli.shared.arguments import Parser, Verbs, count, not_empty, set_api_handler
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.credentials import read_password
from strongroom.cluster.client.layouts import print_object
from strongroom.cluster.client.output import ExitCode, say
from strongroom.cluster.protocol.api import directory as api
from strongroom.cluster.protocol.api.sign_on import LoginEnrolment, SignOnSettings
from strongroom.cluster.protocol.errors import InvalidRequest, OutcomeUnknown
from strongroom.cluster.protocol.printable import printable

if TYPE_CHECKING:
    from strongroom.cluster.pki.trust_bundle import ProvenCluster

REQUIRED_FLAGS: Final = ("--preset", "--base", "--reader")
FLAGS: Final = (
    *REQUIRED_FLAGS, "--reader-password-file", "--group-base", "--name-attribute", "--max-failures",
    "--full-schema", "--person-filter", "--id-attribute",
)  # fmt: skip


def add_directory_flags(parser: Parser) -> None:
    """Add the flags of `sign-on set` that go with `--ldap`."""
    parser.add_argument(
        "--preset",
        choices=("ad", "openldap"),
        help="with --ldap: the kind of directory, Active Directory or OpenLDAP",
    )
    parser.add_argument(
        "--base", metavar="DN", help="with --ldap: the entry below which people are searched"
    )
    parser.add_argument(
        "--reader",
        metavar="DN",
        help="with --ldap: the account as which managers search; it needs to read only",
    )
    parser.add_argument(
        "--reader-password-file",
        metavar="FILE",
        help="with --ldap: file with the reader's password (default: a prompt, or standard input)",
    )
    parser.add_argument(
        "--group-base",
        metavar="DN",
        help="with --ldap: the entry below which groups are searched (default: --base)",
    )
    parser.add_argument(
        "--name-attribute",
        metavar="NAME",
        help="with --ldap: the attribute that people log in with and that names their operator "
        "(default: sAMAccountName or uid)",
    )
    parser.add_switch(
        "--full-schema",
        help="with --ldap: also read posixAccount, nsPerson, memberUid, primary groups, and groups "
        "above a group with = in its name; this can give people more rights",
    )
    parser.add_argument(
        "--person-filter",
        type=not_empty,
        metavar="FILTER",
        help="with --ldap: the LDAP filter that selects people, in place of the preset's classes",
    )
    parser.add_argument(
        "--id-attribute",
        metavar="NAME",
        help="with --ldap: the attribute that identifies a person; its values must never change or "
        "be reused (default: objectGUID or entryUUID)",
    )
    parser.add_argument(
        "--max-failures",
        type=count,
        metavar="N",
        help="with --ldap: failed logins per person in 15 minutes; keep it below the directory's "
        "lockout threshold (default: 5)",
    )


def add_test(verbs: Verbs) -> None:
    """Add `sign-on test`."""
    test = verbs.add_parser(
        "test",
        help="show a person's directory entry, groups and teams, and whether they can log in",
        description="Needs no password and changes nothing. Exits with 3 if their login would be "
        "refused.",
    )
    test.add_argument("user", metavar="NAME", help="the name that the person logs in with")
    set_api_handler(test, _test)


def set_directory(args: Namespace, authorities: str) -> SignOnSettings:
    """Configure the cluster's LDAP directory from the flags, and return the new settings.

    The user supplies the password of the account that searches the directory. `authorities` holds
    the CA certificates with which to verify the LDAP servers.
    """
    connection = connect(args)
    draft = api.DirectoryDraft(
        urls=args.ldap,
        preset=args.preset,
        base=args.base,
        reader=args.reader,
        reader_password=read_password(args.reader_password_file, "reader's password"),
        group_base=args.group_base,
        name_attribute=args.name_attribute,
        admin_group=args.admin_group,
        required_groups=args.require_group,
        ttl_s=args.ttl,
        authorities=authorities,
        max_failures=args.max_failures,
        full_schema=args.full_schema,
        person_filter=args.person_filter,
        id_attribute=args.id_attribute,
        dry_run=args.dry_run,
        remove_restrictions=args.restrictions_rm,
    )
    return connection.send(api.set_directory(body=draft.without_nulls().without_defaults()))


def _test(args: Namespace) -> int:
    person = connect(args).send(api.find_directory_person(user=args.user))
    if args.format == "json" or args.quiet:
        print_object(args, person, name=person["operator"])
    else:
        fields = {key: value for key, value in person.items() if key not in {"groups", "refusal"}}
        refusal = person["refusal"]
        condition = "if the directory agrees" if person.get("doubt") else "with the right password"
        login = f"refused: {refusal}" if refusal else f"allowed, {condition}"
        print_object(args, {**fields, "login": login}, name=None)
        say("groups:" if person["groups"] else "groups: -")
        for group in person["groups"]:
            say(f"  {printable(group)}")
    return ExitCode.NOT_PERMITTED if person["refusal"] else ExitCode.DONE


def sign_on_at_directory(cluster: ProvenCluster, user: str | None, csr: bytes) -> LoginEnrolment:
    """Prompt for `user`'s LDAP password, and send it to a manager to get a certificate.

    `csr` is the certificate signing request for the operator's key.
    """
    if user is None:
        raise InvalidRequest(
            "people log in to this cluster with their directory account; add --user NAME"
        )
    body = api.PasswordLogin(user=user, password=read_password(None, "password"), csr=csr)
    try:
        return cluster.send(api.log_in_with_password(body=body))
    except OutcomeUnknown:
        # Not repeated, because a wrong password would count twice.
        raise OutcomeUnknown(
            "the manager's response was lost; run `strongroom operator login` again"
        ) from None
