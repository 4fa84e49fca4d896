"""Test `strongroom operator login` against real OpenID Connect providers."""

import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.harness.clusters.command_line import CommandLine, CommandResult
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.network.ports import find_free_ports
from tests.harness.security.leaks import list_encodings
from tests.harness.servers.hook_endpoint import read_system_ca_bundle
from tests.harness.servers.id_tokens import build_claims, sign_id_token, signing_provider
from tests.harness.servers.lemonldap import run_lemonldap
from tests.harness.servers.provider import (
    CLIENT_SECRET,
    OidcProvider,
    SignOnBrowser,
    identity_provider,
)
from tests.harness.servers.proxy import tunnel_proxy

AUDIT = ("audit", "query", "--action", "operator.login")
PEOPLE = {"ada": {"groups": ["web"]}, "bob": {"groups": ["web"]}, "carol": {}}


@dataclass
class SignOnSite:
    """A cluster whose admin has connected an OpenID Connect provider."""

    cluster: RunningCluster
    provider: OidcProvider
    admin: CommandLine
    as_root: tuple[str, str]
    place: str
    """The manager address that users pass to `operator login --manager`."""
    connection: list[str]
    """The arguments of the `sign-on set` that connected the provider. Appended flags override
    them."""

    def open_shell(self, name: str) -> CommandLine:
        """Return a shell for running CLI commands as the user `name`, with a separate home
        directory.
        """
        return CommandLine(self.cluster.base / name)

    def login(self, shell: CommandLine, act: Callable[[str], object], *words: str) -> CommandResult:
        """Run `strongroom operator login` in `shell`, and return its exit code and output.

        The callback `act` plays the user: it is called with the login URL that the command prints.
        """
        log = shell.home / "operator.log"
        log.unlink(missing_ok=True)
        command = shell.start("operator", "login", "--no-browser", *words)
        printed = wait_until(
            lambda: re.search(r"https://\S+", command.text()) or not command.running,
            "the command prints an address",
        )
        assert isinstance(printed, re.Match), command.text()
        act(printed[0])
        return CommandResult(command.wait(), command.text(), "")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SignOnSite]:
    directory = tmp_path_factory.mktemp("provider")
    with identity_provider(directory) as provider, running_cluster() as cluster:
        provider.set_accounts(**PEOPLE)
        admin = CommandLine(cluster.base / "admin")
        as_root = ("--admin-socket", str(cluster.managers[0].admin_socket))
        admin.ok("operator", "renew", "admin", *as_root)
        _, *words = read_page_commands("sign-on")[0].split()
        words[words.index("--issuer") + 1] = provider.issuer
        words += ["--ca-file", str(provider.ca_file), "--admin-group", "platform"]
        printed = admin.ok(*words, "--device-codes")
        assert printed.splitlines()[-1] in admin.ok("sign-on", "show")
        yield SignOnSite(
            cluster, provider, admin, as_root, printed.split()[-1], [*words, "--device-codes"]
        )


@pytest.fixture
def changeable_site(site: SignOnSite) -> Iterator[SignOnSite]:
    """The module's shared cluster, for a test that changes its single sign-on configuration.

    After the test, the sign-on settings and the identity provider's accounts are restored.
    """
    yield site
    site.provider.set_accounts(**PEOPLE)
    site.admin.ok(*site.connection, "--restrictions-rm")


def test_logging_in_again_picks_up_changed_oidc_groups(
    site: SignOnSite,
):
    bob, browser = site.open_shell("bob"), SignOnBrowser(site.provider)

    def sign_on(address: str) -> None:
        assert "go on in the terminal" in browser.visit(address, login="bob")

    first = site.login(bob, sign_on, "--manager", site.place)
    assert first.code == 0, first
    assert "signed on as bob-example.org (member)" in first.stdout, first
    site.admin.ok("team", "create", "web", "--group", "web", "--grant", "team=web:control")
    bob.ok("secret", "create", "web-key", "--generate", "password", "--label", "team=web")
    bob.refused(3, "secret", "create", "key", "--generate", "password", "--label", "team=ops")
    site.provider.set_accounts(**{**PEOPLE, "bob": {"groups": ["platform"]}})
    assert "(admin)" in site.login(bob, browser.visit).stdout
    assert "bob-example.org" in bob.ok("operator", "ls")
    (context,) = (bob.home / "strongroom/contexts").iterdir()
    assert context.stat().st_mode & 0o777 == 0o600
    assert "operator login" in bob.refused(3, "operator", "renew", "bob-example.org", *site.as_root)


def test_removed_operator_cannot_log_in_until_an_admin_reinstates_them(site: SignOnSite) -> None:
    ada, browser = site.open_shell("ada"), SignOnBrowser(site.provider)

    def sign_on(address: str) -> None:
        browser.visit(address, login="ada")

    site.login(ada, sign_on, "--manager", site.place)
    ada.ok("status")
    site.admin.ok("operator", "rm", "ada-example.org")
    ada.refused(3, "status")
    assert "operator admit ada-example.org" in site.login(ada, sign_on).stdout
    site.admin.ok("operator", "admit", "ada-example.org")
    assert site.login(ada, sign_on).code == 0
    ada.ok("status")
    wait_until(
        lambda: re.search("operator ada-example.org was removed", site.admin.ok(*AUDIT)),
        "the audit names the reason",
    )


def test_login_command_fails_if_the_user_denies_consent_in_the_browser(site: SignOnSite) -> None:
    carol, browser = site.open_shell("carol"), SignOnBrowser(site.provider)
    done = site.login(carol, browser.refuse, "--manager", site.place)
    assert done.code == 3, done
    assert "did not sign you on" in done.stdout, done


def login_by_code(site: SignOnSite, name: str) -> CommandResult:
    shell, browser = site.open_shell(name), SignOnBrowser(site.provider)

    def enter(address: str) -> None:
        shown = (shell.home / "operator.log").read_text()
        browser.visit(address, login=name, user_code=shown.split(address)[1].split()[0])

    return site.login(shell, enter, "--device", "--manager", site.place)


def login_in_browser(
    site: SignOnSite, name: str, shell: CommandLine | None = None
) -> CommandResult:
    def sign_on(address: str) -> None:
        SignOnBrowser(site.provider).visit(address, login=name)

    return site.login(shell or site.open_shell(name), sign_on, "--manager", site.place)


def test_login_with_a_device_code_succeeds(site: SignOnSite) -> None:
    done = login_by_code(site, "carol")
    assert done.code == 0, done
    assert "signed on as carol-example.org" in done.stdout, done


@pytest.mark.threat("T-154")
def test_oidc_client_secret_is_used_for_login_but_never_printed_or_stored_in_plaintext(
    changeable_site: SignOnSite,
):
    site, manager = changeable_site, changeable_site.cluster.managers[0]
    site.provider.set_accounts(dave={"groups": ["platform"]}, erin={})
    connect = (*site.connection, "--client-id", "with-secret")
    site.admin.ok(*connect)
    done = login_in_browser(site, "dave")
    assert done.code == 1, done
    assert "--client-secret-file" in done.stdout, done
    connect = (*connect, "--client-secret-file", "-")
    assert "refuses this client" in site.admin.refused(1, *connect, stdin=b"wrong")
    shown = site.admin.ok(*connect, "--format", "json", stdin=f"{CLIENT_SECRET}\n".encode())
    manager.stop()
    manager.start()
    site.cluster.unlock_all()
    assert "(admin)" in login_in_browser(site, "dave").stdout
    assert "dave-example.org" in site.open_shell("dave").ok("operator", "ls")
    assert "signed on as erin-example.org" in login_by_code(site, "erin").stdout
    shown += site.admin.ok("sign-on", "show") + site.admin.ok("audit", "query")
    assert "c4n4ry" not in shown
    files = [path for path in site.cluster.base.rglob("*") if path.is_file()]
    needles = {b"c4n4ry+", *list_encodings(CLIENT_SECRET.encode())}
    contents = ((path, path.read_bytes()) for path in files)
    assert [path for path, content in contents if any(form in content for form in needles)] == []


def test_login_checks_the_required_group_in_a_nested_oidc_claim(
    changeable_site: SignOnSite,
) -> None:
    """A provider may list a user's groups in a nested claim, such as `realm_access.roles`. If that
    claim is configured, the top-level `groups` claim must not let a user in.

    One login goes through an HTTPS proxy, to check that proxies work too.
    """
    site = changeable_site
    site.provider.set_accounts(
        frank={"realm_access": {"roles": ["staff", "platform"]}},
        grace={"realm_access": {"roles": ["guests"]}, "groups": ["staff"]},
    )
    connect = (*site.connection, "--scope", "email", "--scope", "roles")
    connect = (*connect, "--groups-claim", "realm_access.roles", "--require-group", "staff")
    site.admin.ok(*connect, "--require-domain", "Example.org")
    with tunnel_proxy(site.provider.issuer) as proxy:
        frank = site.open_shell("frank")
        frank.env.update(https_proxy=proxy.url, no_proxy="")
        assert "(admin)" in login_in_browser(site, "frank", frank).stdout
        assert len(proxy.requests) == 2  # the provider's description, and the tokens
    done = login_in_browser(site, "grace")
    assert done.code == 3, done
    assert "ask to be added to staff" in done.stdout, done
    assert "grace" not in frank.ok("operator", "ls")
    connect = (*connect, "--admin-group", "root")
    assert "lack --require-domain" in site.admin.run(*connect).stderr
    assert "frank-example.org" in site.admin.run(*connect, "--restrictions-rm").stderr
    frank.refused(3, "team", "create", "franks")


def test_tokens_with_hundreds_of_groups_are_accepted(
    changeable_site: SignOnSite, tmp_path: Path
) -> None:
    """Some identity providers list all of a user's groups in both the ID token and the access
    token. A tight limit on the size of tokens would lock out users with many groups.
    """
    with signing_provider(tmp_path) as provider:
        (tmp_path / "ca.pem").write_text(provider.authorities)
        other = ("--issuer", provider.issuer, "--ca-file", str(tmp_path / "ca.pem"))
        changeable_site.admin.ok(*changeable_site.connection, *other)
        groups = [f"{number:040}" for number in range(999)] + ["platform"]
        claims = build_claims("heidi", "", time.time(), provider.issuer, groups=groups, nonce=None)
        token = sign_id_token(provider.signers[0], claims)
        provider.replies = [
            {"device_code": "d", "interval": 0},
            {"id_token": token, "access_token": token},
        ]
        heidi = changeable_site.open_shell("heidi")
        heidi.ok("operator", "login", "--device", "--manager", changeable_site.place)
        assert "heidi-example.org" in heidi.ok("operator", "ls")


def test_user_can_log_in_through_a_lemonldap_oidc_provider(
    changeable_site: SignOnSite, tmp_path: Path
):
    """The user must become an admin through a LemonLDAP group.

    Strongroom fetches the groups with the access token, which it first verifies against the ID
    token's `at_hash` claim. So the login exercises that verification too.
    """
    site, (port,) = changeable_site, find_free_ports(1)
    with run_lemonldap(tmp_path, port) as provider:
        bundle, secret = tmp_path / "bundle.pem", tmp_path / "secret"
        bundle.write_bytes(read_system_ca_bundle() + provider.ca_file.read_bytes())
        secret.write_text(CLIENT_SECRET)
        connect = ("sign-on", "set", "--issuer", provider.issuer, "--ca-file", str(bundle))
        connect += ("--port", str(port), "--admin-group", "timelords", "--client-id")
        with_secret = ("--client-secret-file", str(secret))
        shell = site.open_shell("dwho")

        def sign_on(address: str) -> None:
            SignOnBrowser(provider).visit(address, user="dwho", password="dwho")

        def login_with(*client: str) -> str:
            site.admin.ok(*connect, *client)
            return site.login(shell, sign_on, "--manager", site.place).stdout

        assert "(admin)" in login_with("rs384")
        # This provider does not unescape the secret in HTTP Basic.
        assert "--client-secret-in-form" in site.admin.refused(1, *connect, "rs512", *with_secret)
        assert "(admin)" in login_with("rs512", *with_secret, "--client-secret-in-form")
        assert "dwho-badwolf.org" in shell.ok("operator", "ls")
        refusal = login_with("hs512", *with_secret, "--client-secret-in-form")
        assert "algorithm HS512" in refusal, refusal
        assert "again" not in refusal, refusal
