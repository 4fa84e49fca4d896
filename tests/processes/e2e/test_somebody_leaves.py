"""After an admin is removed and the suggested commands are run, none of their credentials works."""

import shlex

import pytest

from tests.harness.clients.signing import SshSigner, make_digest
from tests.harness.clusters.command_line import SCRIPTS
from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.documentation.printed_commands import run_commands
from tests.processes.e2e.rights_site import rights_site

PLACE = "teams#remove-somebody-who-left"
AS_BOB, AS_PUPPET = ("--context", "bob"), ("--context", "puppet")
KEYS = ("first.key", "bob.key", "spare.key", "bob-recovery.key", "puppet-recovery.key")


@pytest.mark.threat("T-137")
def test_credentials_created_by_a_removed_admin_can_be_listed_and_revoked(tmp_path):  # noqa: PLR0915  # one cluster
    with rights_site(tmp_path) as site:
        shell, cluster = site.shell, site.cluster
        site.add_operator("bob", "admin")
        shell.ok("key", "unlock", "add", "bob", "--output", "bob.key")
        shell.ok("key", "unlock", "add", "spare", "--output", "spare.key", *AS_BOB)
        shell.ok("backup", "key", "create", "--output", "bob-recovery.key", *AS_BOB)
        shell.ok("token", "create", "--role", "worker", "--uses", "9", "--output", "t", *AS_BOB)
        assert site.join("t", "laptop")
        site.set_provider(*AS_BOB)
        site.add_operator("carol", "auditor", *AS_BOB)
        shell.ok("operator", "add", "unused", "--role", "admin", "--output", "unused", *AS_BOB)
        # bob hides the admin `puppet`: he adds it through `between`, and then removes `between`.
        site.add_operator("between", "admin", *AS_BOB)
        site.add_operator("puppet", "admin", "--context", "between")
        shell.ok("operator", "rm", "between", *AS_BOB)
        shell.ok("operator", "accept", "between", *AS_BOB)
        shell.ok("backup", "key", "create", "--output", "puppet-recovery.key", *AS_PUPPET)
        site.add_operator("signer", "member", *AS_PUPPET)
        shell.ok("team", "create", "release", "--member", "signer")
        key = SshSigner(tmp_path / "signing")
        shell.ok("operator", "signing-key", "add", str(key.public_path), "--context", "signer")
        shell.ok(
            "image", "add", "-", "--context", "signer", stdin=key.sign(make_digest("a")).encode()
        )
        assert "was removed" not in site.fetch_findings()

        removal, _, accept = (shlex.split(c)[1:] for c in read_page_commands(PLACE))
        first_list = shell.ok(*removal)
        assert "carol" in first_list
        assert not site.join("t", "late")
        # bob's provider still works, and the user whom it admits is listed too.
        alias = site.sign_on("alias", "admins")
        shell.ok(*accept)
        shell.ok("operator", "add", "bob", "--role", "auditor", "--output", "namesake")
        assert site.try_unlock("spare.key")
        leftovers = shell.ok("operator", "leftovers", "-q").split()
        kinds = [leftover.partition("/")[0] for leftover in leftovers]
        assert "token" not in kinds
        assert kinds.count("recovery-key") == 2
        assert len(kinds) == 11
        assert {"operator/puppet", "node/laptop", "operator/alias-example.org"} < set(leftovers)
        assert "backup key rm" in site.fetch_findings()
        assert "still gives access" in shell.ok("status", *site.as_root)
        assert "still gives access" not in site.fetch_findings("--context", "signer")

        output = run_commands(shell, first_list, without=("carol",))
        assert "the root key is replaced" in output
        assert "alias-example.org" in site.fetch_findings()
        run_commands(shell, shell.ok("operator", "leftovers", "bob"))
        assert "was removed" not in site.fetch_findings()

        for context in ("bob", "between", "puppet", "signer"):
            shell.refused(3, "status", "--context", context)
        shell.ok("status", "--context", "carol")
        assert cluster.call("GET", "/v1/status", credential=alias).status == 401
        assert site.sign_on("second-alias", "admins") is None
        assert not site.try_enrol("unused", "unused")
        assert not site.join("t", "second-laptop")
        assert shell.json("node", "ls") == []
        assert shell.json("image", "ls") == shell.json("operator", "signing-key", "ls") == []
        assert site.keys_that_open_a_new_backup(*KEYS) == {"first.key"}
        assert not site.try_unlock("bob.key")


def test_documented_offboarding_steps_find_and_rotate_the_secrets_of_a_removed_operator(tmp_path):
    with rights_site(tmp_path) as site:
        shell = site.shell

        def follow(command, *flags):
            assert f"strongroom {command}" in read_section(PAGES, PLACE)
            return shell.ok(*command.replace("NAME FILE", "db new.txt").split(), *flags)

        site.add_operator("bob", "member")
        shell.ok("team", "create", "blue", "--member", "bob", "--grant", "app=shop:control")
        shell.ok("secret", "create", "db", "--label", "app=shop", *AS_BOB, stdin=b"old")
        (shell.home / "new.txt").write_text("new")

        assert "bob" in follow("operator ls")
        follow("operator rm bob")
        assert "blue" in follow("audit query --action operator.remove")
        assert "app=shop" in follow("team ls")
        follow("secret rotate NAME FILE")
        assert "the root key is replaced" in follow(
            "key unlock rotate first", "--output", "new.key"
        )
        assert "secret/db" in follow("audit query --caller operator/bob")
        follow("backup create FILE")
        assert site.keys_that_open_a_new_backup("first.key", "new.key") == {"new.key"}


def test_piped_list_of_leftovers_runs_in_a_shell_and_neither_writes_nor_loses_a_key(tmp_path):
    with rights_site(tmp_path) as site:
        shell = site.shell
        site.add_operator("bob", "admin")
        shell.ok("key", "unlock", "add", "machine", "--output", "old.key", *AS_BOB)
        (manager,) = site.cluster.managers
        manager.stop()
        manager.argv += ["--unlock-key-file", str(shell.home / "old.key")]
        manager.start()
        wait_until(lambda: manager.state() == "serving", "it unlocks itself")
        shell.ok("operator", "rm", "bob")
        wait_until(lambda: "rotate machine" in shell.ok("operator", "leftovers"), "it is in use")
        shell.env["PATH"] = f"{SCRIPTS}:{shell.env['PATH']}"
        script = "strongroom operator leftovers | sh -e"

        # A new key is shown only on a terminal, so here the replacement is refused.
        for line in (script, f"{script} >/dev/null"):
            assert shell.run_program("sh", "-c", line).code == 1
        assert site.keys_that_open_a_new_backup("old.key") == {"old.key"}
        assert {file.name for file in shell.home.glob("*.key")} == {"first.key", "old.key"}

        shell.ok("key", "unlock", "rotate", "machine", "--output", "new.key")
        assert site.keys_that_open_a_new_backup("old.key", "new.key") == {"new.key"}
        assert shell.ok("operator", "leftovers") == ""


def test_status_warns_while_a_managers_unlock_key_file_is_outdated(tmp_path):
    with rights_site(tmp_path) as site:
        shell, (manager,) = site.shell, site.cluster.managers
        for name in ("machine", "other"):
            shell.ok("key", "unlock", "add", name, "--output", f"{name}.key")
        manager.stop()
        manager.argv += ["--unlock-key-file", str(shell.home / "machine.key")]
        manager.start()
        wait_until(lambda: manager.state() == "serving", "it unlocks itself")
        assert "m1" not in shell.run("key", "unlock", "rm", "other").stderr
        replaced = shell.run("key", "unlock", "rotate", "machine", "--output", "new.key")
        assert "manager m1 unlocks itself with key" in replaced.stderr
        assert "its next start stays locked" in site.fetch_findings()
        (shell.home / "new.key").replace(shell.home / "machine.key")
        wait_until(lambda: "stays locked" not in site.fetch_findings(), "it has read the new key")
