"""`strongroom operator login` at a real provider, typed as people type it."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from tests.e2e.how_to_pages import commands_of
from tests.support.command_line import CommandLine, Done
from tests.support.provider import IdentityProvider, Visitor, identity_provider
from tests.support.running import RunningCluster, running_cluster, wait_until

pytestmark = pytest.mark.slow
AUDIT = ("audit", "query", "--action", "operator.login")
PEOPLE = {"ada": {"groups": ["web"]}, "bob": {"groups": ["web"]}, "carol": {}}


@dataclass
class Stage:
    """A cluster whose admin has connected a provider."""

    cluster: RunningCluster
    provider: IdentityProvider
    admin: CommandLine
    as_root: tuple[str, str]
    place: str
    """Where people sign on: what their admin tells them."""

    def shell(self, name: str) -> CommandLine:
        """Return the machine of a person."""
        return CommandLine(self.cluster.base / name)

    def login(self, shell: CommandLine, act: Callable[[str], object], *words: str) -> Done:
        """Run a login, and act on the address that it prints."""
        log = shell.home / "operator.log"
        log.unlink(missing_ok=True)
        command = shell.start("operator", "login", "--no-browser", *words)
        printed = wait_until(
            lambda: re.search(r"https://\S+", command.text()) or not command.running,
            "the command prints an address",
        )
        assert isinstance(printed, re.Match), command.text()
        act(printed[0])
        return Done(command.wait(), command.text(), "")


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    directory = tmp_path_factory.mktemp("provider")
    with identity_provider(directory) as provider, running_cluster() as cluster:
        provider.know(**PEOPLE)
        admin = CommandLine(cluster.base / "admin")
        as_root = ("--admin-socket", str(cluster.managers[0].admin_socket))
        admin.ok("operator", "renew", "admin", *as_root)
        _, *words = commands_of("sign-on")[0].split()
        words[words.index("--issuer") + 1] = provider.issuer
        words += ["--ca-file", str(provider.ca_file), "--admin-group", "platform"]
        printed = admin.ok(*words, "--device-codes")
        assert printed.splitlines()[-1] in admin.ok("sign-on", "show")
        yield Stage(cluster, provider, admin, as_root, printed.split()[-1])


def test_a_person_signs_on_every_day(stage: Stage) -> None:
    """With the address of an admin at first, later without. Rights follow the groups."""
    bob, browser = stage.shell("bob"), Visitor(stage.provider)

    def sign_on(address: str) -> None:
        assert "go on in the terminal" in browser.visit(address, login="bob")

    first = stage.login(bob, sign_on, "--manager", stage.place)
    assert (first.code, "signed on as bob-example.org (member)" in first.stdout) == (0, True), first
    stage.admin.ok("team", "create", "web", "--group", "web", "--grant", "team=web:control")
    bob.ok("secret", "create", "web-key", "--generate", "password", "--label", "team=web")
    bob.refused(3, "secret", "create", "key", "--generate", "password", "--label", "team=ops")
    stage.provider.know(**{**PEOPLE, "bob": {"groups": ["platform"]}})
    assert "(admin)" in stage.login(bob, browser.visit).stdout
    assert "bob-example.org" in bob.ok("operator", "ls")
    (context,) = (bob.home / "strongroom/contexts").iterdir()
    assert context.stat().st_mode & 0o777 == 0o600
    assert "operator login" in bob.refused(
        3, "operator", "renew", "bob-example.org", *stage.as_root
    )


def test_who_is_removed_is_out_at_once_and_stays_out(stage: Stage) -> None:
    ada, browser = stage.shell("ada"), Visitor(stage.provider)

    def sign_on(address: str) -> None:
        browser.visit(address, login="ada")

    stage.login(ada, sign_on, "--manager", stage.place)
    ada.ok("status")
    stage.admin.ok("operator", "rm", "ada-example.org")
    ada.refused(3, "status")
    assert "operator admit ada-example.org" in stage.login(ada, sign_on).stdout
    stage.admin.ok("operator", "admit", "ada-example.org")
    assert stage.login(ada, sign_on).code == 0
    ada.ok("status")
    told = wait_until(
        lambda: re.search("operator ada-example.org was removed", stage.admin.ok(*AUDIT)),
        "the audit names the reason",
    )
    assert told


def test_a_refusal_in_the_browser_ends_the_command(stage: Stage) -> None:
    carol, browser = stage.shell("carol"), Visitor(stage.provider)
    done = stage.login(carol, browser.refuse, "--manager", stage.place)
    assert (done.code, "did not sign you on" in done.stdout) == (3, True), done


def test_a_machine_without_a_browser_shows_a_code(stage: Stage) -> None:
    carol, browser = stage.shell("carol"), Visitor(stage.provider)

    def enter(address: str) -> None:
        shown = (carol.home / "operator.log").read_text()
        browser.visit(address, login="carol", user_code=shown.split(address)[1].split()[0])

    done = stage.login(carol, enter, "--device", "--manager", stage.place)
    assert (done.code, "signed on as carol-example.org" in done.stdout) == (0, True), done
