"""Update commands list what they changed, and the undo commands that they suggest work."""

import re
import shlex

import pytest

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import running_cluster
from tools.docs_commands import actions_of, leaves, operator_parsers

CREATE = (
    "--secret db --secret source=tls,mode=0400 --config site --label team=shop --label env=dev "
    "--constraint node.name!=n9 --placement-pref spread=node.labels.zone --uid 20500 "
    "--on-change-command /bin/reload --health-process --detach"
)
UPDATES = {
    "--secret api --config source=site,target=nginx.conf --label env=prod "
    "--constraint 'node.labels.zone == a' --placement-pref spread=node.labels.rack": [
        "attached secret: api",
        (
            "detached secrets: db, tls (mode=0400) (--secret replaces the list; --secret-add "
            "extends it)"
        ),
        "changed config: site (defaults -> target=nginx.conf)",
        "removed label: team=shop (--label replaces the list; --label-add extends it)",
        "changed label: env=dev -> prod",
        "added constraint: node.labels.zone==a",
        (
            "removed constraint: node.name!=n9 (--constraint replaces the list; --constraint-add "
            "extends it)"
        ),
        "changed setting: placement-pref spread=node.labels.zone -> spread=node.labels.rack",
    ],
    "--secret-add source=db,uid=20001,version=1,on-lease-loss=wipe,lease=300 --secret-rm tls "
    "--secret-add source=api,previous --config-rm site --config-add other --label-rm env "
    "--label-add a=b --constraint-rm node.name!=n9 --constraint-add node.name==n1 "
    "--placement-pref-rm spread=node.labels.zone --placement-pref-add spread=node.labels.rack": [
        "attached secret: api (previous)",
        "detached secret: tls (mode=0400)",
        "changed secret: db (defaults -> uid=20001,version=1,on-lease-loss=wipe,lease=5m)",
        "attached config: other",
        "detached config: site",
        "added label: a=b",
        "removed label: env=dev",
        "added constraint: node.name==n1",
        "removed constraint: node.name!=n9",
        "changed setting: placement-pref spread=node.labels.zone -> spread=node.labels.rack",
    ],
    "--global --uid 20501 --gid 20502 --account www --certificate --logs "
    "--on-change-signal sigusr1 --on-change-timeout 3s --health-url http://127.0.0.1/?k=hunter2": [
        "added settings: account www, certificate, logs, on-change-signal USR1, health-url",
        "removed settings: on-change-command, health-process",
        (
            "changed settings: replicas 1 -> global, uid 20500 -> 20501, gid 20500 -> 20502, "
            "on-change-timeout 10s -> 3s"
        ),
    ],
    "--replicas 0 --update-parallelism 2 --update-delay 1m --update-canary 1 --update-monitor 5s "
    "--update-patience 2m --update-failure-action continue --on-change-command /bin/hunter2": [
        (
            "changed settings: replicas 1 -> 0, on-change-command, update-parallelism 0 -> 2, "
            "update-delay 0s -> 1m, update-canary 0 -> 1, update-monitor 0s -> 5s, "
            "update-patience 1m -> 2m, update-failure-action pause -> continue"
        )
    ],
    "--health-cmd /bin/hunter2 --health-interval 2s --health-timeout 1s --health-retries 5 "
    "--health-replace 1h --on-change-rm --account-rm": [
        "added setting: health-cmd",
        "removed settings: on-change-command, on-change-timeout 10s, health-process",
        (
            "changed settings: health-interval 1s -> 2s, health-timeout 5s -> 1s, "
            "health-retries 3 -> 5, health-replace 0s -> 1h"
        ),
    ],
    "--health-rm": [
        (
            "removed settings: health-process, health-interval 1s, health-timeout 5s, "
            "health-retries 3, health-replace 0s"
        )
    ],
}
NOT_OF_THE_SPEC = "signed_by signed_by_rm dry_run yes rollback timeout detach context format quiet"
UNDO = "to undo: strongroom "


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=0) as running:
        yield running


@pytest.fixture(scope="module")
def shell(cluster):
    admin = open_admin_shell(cluster)
    for name in ("db", "tls", "api"):
        admin.ok("secret", "create", name, "--label", "team=shop", stdin=b"value")
    for name in ("site", "other"):
        admin.ok("config", "create", name, "-", stdin=b"text")
    return admin


def run_for_notes(shell, line):
    """Run a command that must succeed; return its lines on standard error."""
    done = shell.run(*shlex.split(line))
    assert done.code == 0, done
    return [note.removeprefix("strongroom: ") for note in done.stderr.splitlines()]


def run_suggested_undo(shell, messages):
    assert messages[-1].startswith(UNDO), messages
    return run_for_notes(
        shell, messages[-1].removeprefix(UNDO) + " --detach" * ("service r" in messages[-1])
    )


def inspect_service(shell, name):
    shown = shell.json("service", "inspect", name)
    return {key: shown[key] for key in ("spec", "previous_spec", "spec_number")}


def test_every_settings_flag_of_service_update_has_a_test_case():
    parsers = {leaf.prog: leaf for pair in operator_parsers() for leaf, _ in leaves(*pair)}
    used = set(" ".join([CREATE, *UPDATES]).split())
    flags = actions_of(parsers["strongroom service update"])
    unused = {flag.dest for flag in flags if used.isdisjoint(flag.option_strings)}
    assert unused <= {"name", "verbose", *NOT_OF_THE_SPEC.split()}


@pytest.mark.parametrize(("number", "flags"), list(enumerate(UPDATES)), ids=range(len(UPDATES)))
def test_service_update_lists_the_same_changes_as_its_dry_run_and_can_be_undone(
    shell, number, flags
):
    name = f"web{number}"
    run_for_notes(shell, f"service create {name} {CREATE}")
    before = inspect_service(shell, name)
    shown = shell.ok("service", "update", name, *shlex.split(flags), "--dry-run").splitlines()
    assert shown == [*UPDATES[flags], "nothing was changed (--dry-run)"]
    assert inspect_service(shell, name) == before

    messages = run_for_notes(shell, f"service update {name} {flags} --detach")
    assert messages[:-1] == UPDATES[flags]
    back = shell.ok("service", "rollback", name, "--dry-run").splitlines()[:-1]
    assert run_suggested_undo(shell, messages) == back != []
    assert inspect_service(shell, name)["spec"] == before["spec"]


def test_service_update_to_equivalent_settings_reports_no_change(shell):
    run_for_notes(shell, f"service create same {CREATE} --on-change-timeout 10")
    flags = "--secret-add source=tls,target=tls,mode=400 --constraint 'node.name != n9'"
    assert "nothing to change" in shell.ok(*shlex.split(f"service update same {flags} --dry-run"))
    assert run_for_notes(shell, f"service update same {flags} --detach") == []


def test_dry_run_fails_with_the_same_error_as_the_real_command(shell):
    run_for_notes(shell, "service create strict --detach")
    for words in (("update", "strict", "--secret-add=absent"), ("rollback", "strict")):
        real, dry = (shell.refused(1, "service", *words, *more) for more in ((), ("--dry-run",)))
        assert real.startswith(dry.partition(" (request")[0].strip())


def test_quiet_and_json_modes_print_no_summary_of_changes_except_in_a_dry_run(shell):
    run_for_notes(shell, "service create quiet --secret db --detach")
    assert run_for_notes(shell, "service update quiet --secret api --detach -q") == []
    assert run_for_notes(shell, "service rollback quiet --detach --format json") == []
    run_for_notes(shell, "team create signers")
    preview = shell.json("service", "update", "quiet", "--signed-by=signers", "--dry-run")
    both = shell.json("service", "update", "quiet", "--signed-by=signers", "--dry-run", "--logs")
    added = [{"change": "added", "kind": "setting", "entries": ["logs"]}]
    assert "changes" not in preview
    assert both == {**preview, "changes": added}
    assert run_for_notes(shell, "team update signers --group ops -q") == []
    messages = run_for_notes(shell, "service update quiet --signed-by signers --logs --detach")
    assert messages[-1] == "added setting: logs", "a rollback would leave the policy"


@pytest.mark.parametrize("flags", ["--account-rm", "--account www", "--constraint-add node.id!=x"])
def test_service_update_does_not_suggest_a_rollback_that_cannot_fully_undo_the_update(shell, flags):
    name = f"as-{len(flags)}"
    run_for_notes(shell, f"service create {name} --account postgres --detach")
    before = inspect_service(shell, name)["spec"]
    messages = run_for_notes(shell, f"service update {name} {flags} --logs --detach")
    assert [line for line in messages if UNDO in line] == []
    back = shell.ok("service", "update", name, "--rollback", "--dry-run").splitlines()[:-1]
    assert run_for_notes(shell, f"service rollback {name} --detach") == back
    assert inspect_service(shell, name)["spec"] != before


def test_service_update_suggests_no_rollback_that_the_operator_is_forbidden_to_run(cluster, shell):
    token = shell.ok("operator", "add", "dan", "--role", "deployer", "--label", "team=shop")
    join = cluster.managers[0].join
    shell.ok("operator", "enrol", "--manager", join, "--context", "dan", stdin=token.encode())
    shell.ok("context", "use", "default")
    shell.ok("token", "create", "--role", "worker", "--reserve", "env=prod")
    run_for_notes(shell, "service create dans -l team=shop -l env=prod -l a=b --detach")
    messages = run_for_notes(shell, "service update dans --label-rm a --detach --context dan")
    assert messages[-1] == f"{UNDO}service rollback dans --context dan"
    messages = run_for_notes(shell, "service update dans --label-rm env --detach --context dan")
    assert messages == ["removed label: env=prod"]
    shell.refused(3, "service", "rollback", "dans", "--context", "dan")


def test_team_update_prints_its_changes_and_a_working_undo_command(shell):
    for name in ("alice", "bob", "carol"):
        shell.ok("operator", "add", name, "--role", "member")
    run_for_notes(shell, "secret create till --generate hex --label app=till")
    run_for_notes(
        shell, "team create red --member alice:view --member bob --group=-a:use --grant a=b:use"
    )
    run_for_notes(shell, "service create till --secret till --label app=till --detach")
    before = shell.json("team", "inspect", "red")
    messages = run_for_notes(
        shell,
        "team update red --member alice --member-rm bob --member carol:use --group-rm=-a "
        "--group 'cn=ops team' --grant app=till:control --grant-rm a=b",
    )
    assert messages[:-1] == [
        "added member: carol:use",
        "removed member: bob:control",
        "changed member: alice:view -> control",
        "added group: cn=ops team:control",
        "removed group: -a:use",
        "added grant: app=till:control",
        "removed grant: a=b:use",
    ]
    run_suggested_undo(shell, messages)
    assert shell.json("team", "inspect", "red") == before
    assert ":view, :use or :control" in shell.refused(
        1, "team", "update", "red", "--member=bob:admin"
    )
    messages = run_for_notes(shell, "team update red --member-rm bbo")
    assert messages == [
        "team red has no member bbo; it has alice:view, bob:control",
        "no member, group or grant has changed",
    ]


def test_last_admin_is_removed_only_by_root_and_is_then_told_how_to_return():
    with running_cluster(agents=0) as cluster:
        shell, root = open_admin_shell(cluster), CommandLine(cluster.base / "root")
        socket = str(cluster.managers[0].admin_socket)
        shell.ok("operator", "add", "ada", "--role", "admin")  # she has not enrolled
        (removal,) = re.findall(r"`strongroom (.*?)`", shell.refused(1, "operator", "rm", "admin"))
        assert shell.json("secret", "ls") == []
        root.ok(*removal.split(), socket)
        refusal = shell.refused(3, "secret", "ls")
        add, enrol = re.findall(r"`strongroom ([^`]*--[^`]*)`", refusal)[-2:]
        shell.ok(*enrol.split(), stdin=root.ok(*add.split(), socket).encode())
        assert shell.json("secret", "ls") == []


def test_admin_who_removes_themselves_gets_the_response():
    """This uses etcd, with which a manager usually sees the removal before it has responded."""
    with running_cluster(agents=0, engine="etcd") as cluster:
        shell, ada = open_admin_shell(cluster), CommandLine(cluster.base / "ada")
        token = shell.ok("operator", "add", "ada", "--role", "admin").encode()
        ada.ok("operator", "enrol", "--manager", cluster.managers[0].join, stdin=token)
        shell.ok("operator", "rm", "admin")
        shell.refused(3, "secret", "ls")


def test_admin_who_names_themselves_first_removes_all_and_leaves_commands_for_another(shell):
    leaver = CommandLine(shell.home.parent / "leaver")
    (manager,) = shell.json("manager", "ls")
    token = shell.ok("operator", "add", "leaver", "--role", "admin").encode()
    leaver.ok("operator", "enrol", "--manager", manager["join_address"], stdin=token)
    for name in ("colleague", "leftover"):
        leaver.ok("operator", "add", name, "--role", "auditor")

    removal = leaver.run("operator", "rm", "leaver", "colleague")
    assert removal.code == 0
    assert "another admin" in removal.stderr
    (advice,) = re.findall(r"^  strongroom (.*)", removal.stdout, re.MULTILINE)
    shell.ok(*advice.split())
    remaining = set(shell.ok("operator", "ls", "-q").split())
    assert remaining.isdisjoint({"leaver", "colleague", "leftover"})
