"""The errors of a new user: each is caused, its advice is typed as printed, and the outcome judged.

Only the placeholders of the advice, such as NAME, are filled in by the test.
"""

import json
import subprocess

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.clusters.snapshots import Snapshot
from tests.harness.simulation.processes import InProcessCommandLine
from tests.harness.simulation.user import User, admin, cluster

__all__ = ["admin", "cluster"]  # fixtures


@pytest.fixture
def newcomer(cluster):
    return User(InProcessCommandLine(cluster.base / "bob"))


@pytest.fixture
def bob(cluster, admin, newcomer):
    token = admin.types("operator add bob --role member")
    newcomer.types(f"operator enrol --manager {cluster.managers[0].join}", token.encode())
    return newcomer


def files(cluster, service="web", node=0):
    mounted = cluster.agents[node].mount(service).glob("[!.]*")
    return {file.name: file.read_bytes() for file in mounted}


# Secrets.


def test_a_secret_that_exists_is_rotated(cluster, admin):
    admin.fails(1, "secret create DB", b"two")
    admin.follows("secret rotate", b"two")
    assert files(cluster) == {"db": b"two"}


def test_a_value_as_an_argument_goes_into_a_file(cluster, admin):
    admin.fails(1, "secret rotate db hunter2")
    assert "hunter2" not in admin.message
    (admin.home / "value").write_text("hunter2")
    admin.types(f"secret rotate db {admin.reads('name a (file)').replace('file', 'value')}")
    assert files(cluster) == {"db": b"hunter2"}


def test_a_misspelt_secret_is_found_in_the_list(admin):
    admin.fails(1, "secret inspect bd")
    assert "\ndb " in admin.follows("secret ls")


def test_generate_without_a_schedule_gets_a_kind(cluster, admin):
    admin.fails(1, "secret rotate db --generate")
    admin.types("secret rotate db " + admin.reads(r"(--generate \w+),"))
    assert len(files(cluster)["db"]) == 32


def test_a_schedule_gets_a_kind_and_rotates(cluster, admin):
    line = "secret create key --rotate-every 1h"
    admin.fails(2, line, b"typed")
    admin.types(f"{line} " + admin.reads(r"(--generate \w+),"))
    admin.types("service update web --secret-add key")
    assert len(files(cluster)["key"]) == 32
    assert admin.inspects("secret", "key")["schedule"]["every_s"] == 3600


def test_a_secret_in_use_is_detached_and_removed(cluster, admin):
    admin.types("secret create key", b"other")
    admin.types("config create settings --template", b'{{ secret "db" }}')
    admin.types("service update web --secret-add key --config-add settings")
    admin.fails(1, "secret rm db")
    admin.follows("service update")
    admin.fails(1, "secret rm db")
    admin.follows("secret rm")
    assert admin.types("secret ls -q").split() == ["key"]
    assert files(cluster) == {"key": b"other"}


def test_a_changed_env_file_is_imported_again(cluster, admin):
    for value in ("first", "second"):
        (admin.home / ".env").write_text(f"PASSWORD={value}\n")
        admin.types("secret import .env --service shop")
    admin.follows("secret import")
    assert files(cluster, "shop") == {"PASSWORD": b"second"}


# Services.


def test_a_missing_secret_is_created_first(cluster, admin):
    admin.fails(1, line := "service create shop --secret key")
    admin.follows("secret create", b"new")
    admin.types(line)
    assert files(cluster, "shop") == {"key": b"new"}


def test_a_service_that_exists_is_updated(cluster, admin):
    admin.types("secret create key", b"new")
    admin.fails(1, "service create web --secret db --secret key")
    admin.types(admin.command("service update") + " --secret db --secret key")
    assert files(cluster) == {"db": b"one", "key": b"new"}


def test_a_guessed_removal_detaches_that_secret_only(cluster, admin):
    admin.types("secret create key", b"other")
    admin.types("service update web --secret-add key")
    admin.fails(2, "service update web --remove-secret db")
    admin.types(f"service update web {admin.reads('did you mean `(.*?)`')} db")
    assert files(cluster) == {"key": b"other"}


def test_a_guessed_addition_keeps_the_other_secrets(cluster, admin):
    admin.types("secret create key", b"other")
    admin.fails(2, "service update web --add-secret key")
    admin.types(f"service update web {admin.reads('did you mean `(.*?)`')} key")
    assert files(cluster) == {"db": b"one", "key": b"other"}


def test_a_template_gets_the_secret_that_it_inserts(cluster, admin):
    admin.types("config create settings --template", b'password={{ secret "db" }}')
    admin.fails(1, line := "service create shop --config settings")
    admin.types(f"{line} " + admin.reads(r"add (--secret \S+)"))
    assert files(cluster, "shop")["settings"] == b"password=one"


def test_a_constraint_in_dockers_words_is_rewritten(cluster, admin):
    cluster.add_agent()
    admin.fails(1, "service create shop --secret db --constraint node.hostname==n2")
    constraint = admin.reads(r"(node\.name==\w+)", VALUE="n2")
    admin.types(f"service create shop --secret db --constraint {constraint}")
    assert files(cluster, "shop") == {}
    assert files(cluster, "shop", node=1) == {"db": b"one"}


def test_logs_are_turned_on(admin):
    admin.fails(1, "service logs web")
    admin.follows("service update")
    assert admin.inspects("service", "web")["spec"]["logs"]


@pytest.mark.parametrize("check", ["test -s {} || exit 1", "/bin/grep -q 'it is' {}"])
def test_dockers_health_command_tells_healthy_from_unhealthy(admin, tmp_path, check):
    file = tmp_path / "ready"
    admin.fails(1, f'service create shop --health-cmd "{check.format(file)}"')
    # No node fits, because the simulation cannot run a node's commands.
    line = "service create shop --detach --constraint node.name==none --health-cmd "
    admin.types(line + admin.reads("write (.*)"))
    command = admin.inspects("service", "shop")["spec"]["health"]["command"]
    for content, code in (("it is ready", 0), ("", 1)):
        file.write_text(content)
        assert subprocess.run(command, check=False).returncode == code


def test_a_rotation_that_times_out_is_followed_to_its_end(cluster, admin):
    cluster.agents[0].stop()
    admin.fails(4, "secret rotate db --timeout 2s", b"two")
    show = admin.command("rollout inspect") + " --format json"
    assert json.loads(admin.types(show))["reached"] == 0
    cluster.agents[0].start()
    wait_until(lambda: json.loads(admin.types(show))["reached"] == 1, "the node has it")
    assert files(cluster) == {"db": b"two"}


def test_a_rollout_is_found_by_its_id(admin):
    admin.fails(1, "rollout inspect web")
    (row,) = (line for line in admin.follows("rollout ls").splitlines() if " web " in line)
    assert admin.inspects("rollout", row.split()[0])["name"] == "web"


# Habits from Docker and Vault.


def test_vaults_put_stores_and_replaces_a_value(cluster, admin):
    admin.fails(2, "kv put key value=first")
    rotate = admin.command("secret rotate", NAME="key")
    admin.follows("secret create", b"first", NAME="key")
    admin.types("service update web --secret-add key")
    admin.types(rotate, b"second")
    assert files(cluster)["key"] == b"second"


def test_get_shows_the_versions_and_no_value(admin):
    admin.fails(2, "get db")
    shown = admin.follows("secret inspect", NAME="db")
    assert "primary" in shown
    assert "one" not in shown.split()


def test_dockers_name_flag_is_dropped(cluster, admin):
    admin.fails(2, "service create --name shop --secret db")
    admin.types(admin.command("service create", NAME="shop") + " --secret db")
    assert files(cluster, "shop") == {"db": b"one"}


def test_ps_shows_where_a_service_is(admin):
    admin.fails(2, "ps")
    assert "\nn1 " in admin.follows("service ps", SERVICE="web")


def test_a_config_is_replaced_by_a_new_one(cluster, admin):
    admin.types("config create old", b"debug")
    admin.types("service update web --config-add old")
    (admin.home / "file").write_text("quiet")
    admin.fails(2, "config update old file")
    update = admin.command("service update", SERVICE="web", FILE_NAME="old", NEW="new")
    admin.follows("config create", NEW="new", FILE="file")
    admin.types(update)
    assert files(cluster) == {"db": b"one", "old": b"quiet"}


def test_events_of_the_last_hour_are_in_the_audit(admin):
    admin.fails(1, "events --since 1h")
    assert "secret.create" in admin.follows("audit query")


def test_a_node_is_added_by_a_token_and_a_service_scaled_to_it(cluster, admin):
    admin.fails(2, "node add n2")
    token = admin.follows("token create").strip()
    cluster.agents.append(agent := cluster._new_agent("n2", ()))
    agent.join(token, [cluster.managers[0].join])
    agent.start()
    admin.types("service create shop --secret db")
    admin.fails(2, "service scale shop=2")
    admin.follows("service update", NAME="shop", N="2")
    assert files(cluster, "shop") == files(cluster, "shop", node=1) == {"db": b"one"}


# People.


@pytest.mark.parametrize(("code", "line"), [(1, "secret ls"), (2, "login")])
def test_a_newcomer_without_a_context_enrols(cluster, admin, newcomer, code, line):
    token = admin.types("operator add bob --role admin")
    newcomer.fails(code, line)
    newcomer.follows("operator enrol", token.encode(), HOST=cluster.managers[0].join)
    assert newcomer.types("secret ls -q") == "db\n"


def test_a_colleague_who_exists_gets_a_new_token(admin, bob):
    admin.fails(1, "operator add bob --role member")
    bob.types("operator enrol --again", admin.follows("operator add").encode())
    assert bob.types("secret ls -q") == ""


def test_a_member_gets_a_team_and_labels_a_secret(admin, bob):
    admin.types("team create shop --grant team=shop:control")
    bob.fails(3, line := "secret create key", b"new")
    admin.types(bob.command("team update", TEAM="shop"))
    bob.fails(3, line, b"new")
    bob.types(f"{line} " + bob.reads(r"add (--label \S+)"), b"new")
    assert bob.types("secret ls -q") == "key\n"


def test_a_guessed_removal_takes_a_members_rights(admin, bob):
    admin.types("secret label db team=shop")
    admin.types("team create shop --member bob:view --grant team=shop:control")
    assert bob.types("secret ls -q") == "db\n"
    admin.fails(2, "team update shop --member-rm bob")
    admin.types(f"team update shop {admin.reads('did you mean `(.*?)`')} bob")
    assert bob.types("secret ls -q") == ""


def test_a_colleague_who_is_newer_than_a_snapshot_enrols_again(cluster, admin, request):
    snapshot = Snapshot(cluster)
    bob = request.getfixturevalue("bob")
    for number in range(10):
        admin.types(f"secret create lost-{number}", b"value")
    bob.types("secret ls")
    snapshot.revert()
    for user in (admin, bob):
        user.fails(5, "secret ls")
        user.follows("context use")
    bob.fails(3, "secret ls")
    assert "restored" in bob.message
    token = admin.types(bob.command("operator add", ROLE="admin"))
    bob.follows("operator enrol", token.encode())
    assert bob.types("secret ls -q") == "db\n"


# Managers.


def test_a_restarted_manager_is_unlocked(cluster, admin):
    cluster.managers[0].stop()
    cluster.managers[0].start()
    admin.fails(5, "secret ls")
    admin.follows("unlock", cluster.unlock_key.encode())
    assert admin.types("secret ls -q") == "db\n"


def test_a_backup_is_verified_with_the_key(cluster, admin):
    (admin.home / "key").write_text(cluster.unlock_key)
    admin.types("backup create saved")
    admin.types("backup verify saved")
    flag = admin.reads(r"pass (--\S+)")
    assert json.loads(admin.types(f"backup verify saved {flag} key --format json"))["verified"]
