"""Commands warn when a flag has no effect or an action is dangerous."""

import contextlib
import json

from strongroom.cluster.cli.main import main
from tests.harness.fakes.screen import capture_screen
from tests.harness.simulation.user import admin, cluster

__all__ = ["admin", "cluster"]


def test_team_update_removes_a_member_group_or_grant_only_if_it_is_spelled_exactly(admin):
    admin.run_ok("operator add alice --role member")
    entries = "--member alice:use --group 'Dev Ops:view' --grant env=shared:use"
    admin.run_ok(f"team create blue {entries} --grant a=b:view --grant a=b:view:use")
    before = admin.inspect("team", "blue")
    for flag, message in {
        "--member-rm Alice": "no member Alice; it has alice:use",
        "--group-rm 'Dev Ops:use'": "no group Dev Ops:use; it has Dev Ops:view",
        "--grant-rm env=shared:view": "no grant env=shared:view; it has env=shared:use, a=b",
    }.items():
        admin.run_ok(f"team update blue {flag} --format json")
        assert message in admin.message
    admin.run_failing(1, "team update blue --member-rm alice:view")
    assert "it has alice:use" in admin.message
    assert admin.inspect("team", "blue") == before

    admin.run_ok(f"team update blue {entries.replace('--', '--no-')} --grant-rm a=b:view -q")
    assert admin.message == "blue\n"
    team = admin.inspect("team", "blue")
    assert team["members"] == {}
    assert team["groups"] == {}
    assert team["grants"] == {"a=b": "view"}
    admin.run_ok("team update blue --grant-rm a=b:view --grant a=b:use")
    assert admin.inspect("team", "blue")["grants"] == {"a=b": "use"}


def test_rollback_of_a_rollout_to_a_compromised_version_is_neither_offered_nor_done(cluster, admin):
    def at_terminal(*words):
        with capture_screen(200, **admin.shell.env) as screen, contextlib.redirect_stderr(screen):
            assert main(list(words)) == 0
        return " ".join(" ".join(screen.lines()).split())

    for name in ("n2", "n3"):
        cluster.add_agent(name=name)
    admin.run_ok("service update web --global")
    admin.run_ok("node evict n1 --rotate")
    rotate = "secret rotate db --parallelism 1 --delay 1h --detach --format json"
    rollout = json.loads(admin.run_ok(rotate, b"two"))["rollout"]
    admin.run_ok(f"rollout pause {rollout}")
    findings = json.loads(admin.shell.run("status", "--format", "json").stdout)["findings"]
    (paused,) = (finding for finding in findings if finding["code"] == "rollout_paused")
    assert "rollback" not in json.dumps(paused["fixes"])
    assert "cannot be rolled back" in at_terminal("rollout", "inspect", rollout)
    admin.run_failing(1, f"rollout rollback {rollout}")
    assert "must still be rotated" in at_terminal("secret", "rollback", "db", "--to", "1")
