"""A restore suspends all access rights, and prints the commands that reinstate each of them."""

import shlex

import pytest

from strongroom.cluster.backup.keys import UnlockKey
from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.documentation.printed_commands import find_commands, run_commands
from tests.processes.e2e.rights_site import rights_site

KEYS = ("first.key", "bob.key", "eve.key", "safe.key", "leaked.key")
RED_SECRET = ("secret", "inspect", "red-db")


@pytest.mark.threat("T-136")
def test_access_rights_restored_from_a_backup_are_inactive_until_an_admin_approves_them(tmp_path):  # noqa: PLR0915  # one cluster
    with rights_site(tmp_path) as site:
        shell = site.shell

        def reads_red_secret(credential):
            return (
                site.cluster.call("GET", "/v1/secrets/red-db", credential=credential).status < 300
            )

        def root_key_in(backup):
            key = UnlockKey.parse(SecretBytes(site.cluster.unlock_key.encode()))
            return OpenBackup.open(shell.home / backup, key).root_key

        shell.ok("secret", "create", "red-db", "--generate", "--label", "team=red")
        site.add_operator("bob", "member")
        site.add_operator("eve", "deployer", "--label", "team=blue")
        site.set_provider()
        assert site.sign_on("ada", "none")
        shell.ok(
            "team", "create", "red", "--grant", "team=red:control", "--member", "bob:view",
            "--member", "eve", "--member", "ada-example.org", "--group=-red/dev ops",
        )  # fmt: skip
        for name in ("bob", "eve"):
            shell.ok("key", "unlock", "add", name, "--output", f"{name}.key")
        shell.ok("backup", "key", "create", "--output", "safe.key")
        leaked = shell.json("backup", "key", "create", "--output", "leaked.key")["id"]
        shell.ok("token", "create", "--role", "worker", "--output", "node.token")
        shell.ok("backup", "create", "old.backup")

        # The old context and the old token files are still there.
        printed = site.restore("old.backup")
        assert find_commands(printed)[0] == ["context", "use", "restored"]
        shell.ok("context", "use", "restored")
        assert site.sign_on("newcomer", "admins") is None
        assert not site.join("node.token", "late")
        assert site.keys_that_open_a_new_backup(*KEYS) == {"first.key"}
        assert "no access yet" in shell.refused(1, "backup", "rights", "admit", "team/red/member")
        assert "backup rights ls" in site.fetch_findings()

        # A backup of a cluster whose rights still wait loses none of them.
        waiting = shell.ok("backup", "rights", "ls", "-q").splitlines()
        shell.ok("backup", "create", "new.backup")
        assert root_key_in("new.backup") != root_key_in("old.backup")
        shell.env["STRONGROOM_CONTEXT"] = "restored"
        printed = site.restore("new.backup")
        run_commands(shell, printed, without=("eve", leaked))
        shell.env["STRONGROOM_CONTEXT"] = "restored-2"
        assert len(find_commands(printed)) == len(waiting) == 12

        assert site.try_enrol("bob-2.token", "bob-again")
        shell.ok(*RED_SECRET, "--context", "bob-again")
        shell.refused(3, "secret", "rm", "red-db", "--context", "bob-again")
        shell.refused(3, "backup", "rights", "ls", "--context", "bob-again")
        assert "backup rights" not in site.fetch_findings("--context", "bob-again")
        assert site.sign_on("ada", "none", sub="somebody else") is None
        assert reads_red_secret(site.sign_on("ada", "none"))
        assert reads_red_secret(site.sign_on("carol", "-red/dev ops"))
        assert site.keys_that_open_a_new_backup(*KEYS) == {"first.key", "bob.key", "safe.key"}
        assert site.try_unlock("bob.key")
        assert not site.try_unlock("eve.key")
        providers = {
            operator["name"]: operator["provider"] for operator in shell.json("operator", "ls")
        }
        assert providers["bob"] is None
        assert providers["ada-example.org"] == site.provider.issuer

        # Somebody else gets a name of the backup, and nothing with it.
        shell.ok("operator", "add", "eve", "--role", "member", "--output", "other.token")
        assert site.try_enrol("other.token", "other-eve")
        shell.refused(3, *RED_SECRET, "--context", "other-eve")
        for command in read_page_commands("backup#2-admit-operators-and-keys"):
            shell.ok(*shlex.split(command)[1:])
        shell.ok("backup", "rights", "discard", "team/red", "recovery-key")
        assert shell.json("backup", "rights", "ls") == []
        assert "backup rights" not in site.fetch_findings()
        shell.refused(3, *RED_SECRET, "--context", "other-eve")
        assert shell.json("audit", "verify")["whole"]
