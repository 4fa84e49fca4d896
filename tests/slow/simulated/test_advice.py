"""The advice in the error messages that new users meet solves their problem.

Each test causes an error, runs the suggested command, and checks the result. It fills in only
placeholders such as NAME.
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


def read_files(cluster, service="web", node=0):
    mounted = cluster.agents[node].mount(service).glob("[!.]*")
    return {file.name: file.read_bytes() for file in mounted}


# Secrets.


def test_creating_an_existing_secret_suggests_secret_rotate(cluster, admin):
    admin.fails(1, "secret create DB", b"two")
    admin.follows("secret rotate", b"two")
    assert read_files(cluster) == {"db": b"two"}


def test_value_given_as_argument_is_refused_with_advice_to_use_a_file(cluster, admin):
    admin.fails(1, "secret rotate db hunter2")
    assert "hunter2" not in admin.message
    (admin.home / "value").write_text("hunter2")
    admin.types(f"secret rotate db {admin.reads('name a (file)').replace('file', 'value')}")
    assert read_files(cluster) == {"db": b"hunter2"}


def test_unknown_secret_name_suggests_secret_ls(admin):
    admin.fails(1, "secret inspect bd")
    assert "\ndb " in admin.follows("secret ls")


def test_rotate_generate_without_a_generator_suggests_a_valid_generator(cluster, admin):
    admin.fails(1, "secret rotate db --generate")
    admin.types("secret rotate db " + admin.reads(r"(--generate \w+),"))
    assert len(read_files(cluster)["db"]) == 32


def test_rotate_every_without_generate_suggests_the_missing_flag(cluster, admin):
    line = "secret create key --rotate-every 1h"
    admin.fails(2, line, b"typed")
    admin.types(f"{line} " + admin.reads(r"(--generate \w+),"))
    admin.types("service update web --secret-add key")
    assert len(read_files(cluster)["key"]) == 32
    assert admin.inspects("secret", "key")["schedule"]["every_s"] == 3600


def test_removing_a_secret_in_use_suggests_how_to_detach_it(cluster, admin):
    admin.types("secret create key", b"other")
    admin.types("config create settings --template", b'{{ secret "db" }}')
    admin.types("service update web --secret-add key --config-add settings")
    admin.fails(1, "secret rm db")
    admin.follows("service update")
    admin.fails(1, "secret rm db")
    admin.follows("secret rm")
    assert admin.types("secret ls -q").split() == ["key"]
    assert read_files(cluster) == {"key": b"other"}


def test_reimporting_a_changed_env_file_suggests_how_to_update_the_values(cluster, admin):
    for value in ("first", "second"):
        (admin.home / ".env").write_text(f"PASSWORD={value}\n")
        admin.types("secret import .env --service shop")
    admin.follows("secret import")
    assert read_files(cluster, "shop") == {"PASSWORD": b"second"}


# Services.


def test_service_create_with_a_missing_secret_suggests_secret_create(cluster, admin):
    admin.fails(1, line := "service create shop --secret key")
    admin.follows("secret create", b"new")
    admin.types(line)
    assert read_files(cluster, "shop") == {"key": b"new"}


def test_creating_an_existing_service_suggests_service_update(cluster, admin):
    admin.types("secret create key", b"new")
    admin.fails(1, "service create web --secret db --secret key")
    admin.types(admin.command("service update") + " --secret db --secret key")
    assert read_files(cluster) == {"db": b"one", "key": b"new"}


def test_flag_suggested_for_remove_secret_detaches_only_that_secret(cluster, admin):
    admin.types("secret create key", b"other")
    admin.types("service update web --secret-add key")
    admin.fails(2, "service update web --remove-secret db")
    admin.types(f"service update web {admin.reads('did you mean `(.*?)`')} db")
    assert read_files(cluster) == {"key": b"other"}


def test_flag_suggested_for_add_secret_keeps_the_other_secrets(cluster, admin):
    admin.types("secret create key", b"other")
    admin.fails(2, "service update web --add-secret key")
    admin.types(f"service update web {admin.reads('did you mean `(.*?)`')} key")
    assert read_files(cluster) == {"db": b"one", "key": b"other"}


def test_template_with_an_unattached_secret_suggests_the_secret_flag(cluster, admin):
    admin.types("config create settings --template", b'password={{ secret "db" }}')
    admin.fails(1, line := "service create shop --config settings")
    admin.types(f"{line} " + admin.reads(r"add (--secret \S+)"))
    assert read_files(cluster, "shop")["settings"] == b"password=one"


def test_node_hostname_constraint_suggests_node_name(cluster, admin):
    cluster.add_agent()
    admin.fails(1, "service create shop --secret db --constraint node.hostname==n2")
    constraint = admin.reads(r"(node\.name==\w+)", VALUE="n2")
    admin.types(f"service create shop --secret db --constraint {constraint}")
    assert read_files(cluster, "shop") == {}
    assert read_files(cluster, "shop", node=1) == {"db": b"one"}


def test_service_logs_suggests_how_to_enable_disabled_logs(admin):
    admin.fails(1, "service logs web")
    admin.follows("service update")
    assert admin.inspects("service", "web")["spec"]["logs"]


@pytest.mark.parametrize("check", ["test -s {} || exit 1", "/bin/grep -q 'it is' {}"])
def test_docker_style_health_cmd_gets_a_working_replacement_suggested(admin, tmp_path, check):
    file = tmp_path / "ready"
    admin.fails(1, f'service create shop --health-cmd "{check.format(file)}"')
    # No node fits, because the simulation cannot run a node's commands.
    line = "service create shop --detach --constraint node.name==none --health-cmd "
    admin.types(line + admin.reads("write (.*)"))
    command = admin.inspects("service", "shop")["spec"]["health"]["command"]
    for content, code in (("it is ready", 0), ("", 1)):
        file.write_text(content)
        assert subprocess.run(command, check=False).returncode == code


def test_rotation_timeout_suggests_rollout_inspect(cluster, admin):
    cluster.agents[0].stop()
    admin.fails(4, "secret rotate db --timeout 2s", b"two")
    show = admin.command("rollout inspect") + " --format json"
    assert json.loads(admin.types(show))["reached"] == 0
    cluster.agents[0].start()
    wait_until(lambda: json.loads(admin.types(show))["reached"] == 1, "the node has it")
    assert read_files(cluster) == {"db": b"two"}


def test_rollout_inspect_with_a_service_name_suggests_rollout_ls(admin):
    admin.fails(1, "rollout inspect web")
    (row,) = (line for line in admin.follows("rollout ls").splitlines() if " web " in line)
    assert admin.inspects("rollout", row.split()[0])["name"] == "web"


# Habits from Docker and Vault.


def test_vault_style_kv_put_suggests_secret_create_and_rotate(cluster, admin):
    admin.fails(2, "kv put key value=first")
    rotate = admin.command("secret rotate", NAME="key")
    admin.follows("secret create", b"first", NAME="key")
    admin.types("service update web --secret-add key")
    admin.types(rotate, b"second")
    assert read_files(cluster)["key"] == b"second"


def test_get_command_suggests_secret_inspect_which_shows_no_value(admin):
    admin.fails(2, "get db")
    shown = admin.follows("secret inspect", NAME="db")
    assert "primary" in shown
    assert "one" not in shown.split()


def test_service_create_with_name_flag_suggests_a_positional_name(cluster, admin):
    admin.fails(2, "service create --name shop --secret db")
    admin.types(admin.command("service create", NAME="shop") + " --secret db")
    assert read_files(cluster, "shop") == {"db": b"one"}


def test_ps_command_suggests_service_ps(admin):
    admin.fails(2, "ps")
    assert "\nn1 " in admin.follows("service ps", SERVICE="web")


def test_config_update_suggests_creating_and_attaching_a_new_config(cluster, admin):
    admin.types("config create old", b"debug")
    admin.types("service update web --config-add old")
    (admin.home / "file").write_text("quiet")
    admin.fails(2, "config update old file")
    update = admin.command("service update", SERVICE="web", FILE_NAME="old", NEW="new")
    admin.follows("config create", NEW="new", FILE="file")
    admin.types(update)
    assert read_files(cluster) == {"db": b"one", "old": b"quiet"}


def test_events_since_a_duration_suggests_audit_query(admin):
    admin.fails(1, "events --since 1h")
    assert "secret.create" in admin.follows("audit query")


def test_node_add_and_service_scale_suggest_working_commands(cluster, admin):
    admin.fails(2, "node add n2")
    token = admin.follows("token create").strip()
    cluster.agents.append(agent := cluster._new_agent("n2", ()))
    agent.join(token, [cluster.managers[0].join])
    agent.start()
    admin.types("service create shop --secret db")
    admin.fails(2, "service scale shop=2")
    admin.follows("service update", NAME="shop", N="2")
    assert read_files(cluster, "shop") == read_files(cluster, "shop", node=1) == {"db": b"one"}


# People.


@pytest.mark.parametrize(("code", "line"), [(1, "secret ls"), (2, "login")])
def test_user_without_a_context_is_advised_to_run_operator_enrol(
    cluster, admin, newcomer, code, line
):
    token = admin.types("operator add bob --role admin")
    newcomer.fails(code, line)
    newcomer.follows("operator enrol", token.encode(), HOST=cluster.managers[0].join)
    assert newcomer.types("secret ls -q") == "db\n"


def test_adding_an_existing_operator_suggests_how_to_get_a_new_token(admin, bob):
    admin.fails(1, "operator add bob --role member")
    bob.types("operator enrol --again", admin.follows("operator add").encode())
    assert bob.types("secret ls -q") == ""


def test_denied_secret_create_suggests_a_team_and_then_a_label(admin, bob):
    admin.types("team create shop --grant team=shop:control")
    bob.fails(3, line := "secret create key", b"new")
    admin.types(bob.command("team update", TEAM="shop"))
    bob.fails(3, line, b"new")
    bob.types(f"{line} " + bob.reads(r"add (--label \S+)"), b"new")
    assert bob.types("secret ls -q") == "key\n"


def test_flag_suggested_for_member_rm_removes_the_members_access(admin, bob):
    admin.types("secret label db team=shop")
    admin.types("team create shop --member bob:view --grant team=shop:control")
    assert bob.types("secret ls -q") == "db\n"
    admin.fails(2, "team update shop --member-rm bob")
    admin.types(f"team update shop {admin.reads('did you mean `(.*?)`')} bob")
    assert bob.types("secret ls -q") == ""


def test_operator_lost_in_a_snapshot_revert_is_advised_to_enrol_again(cluster, admin, request):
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


def test_locked_manager_error_suggests_unlock(cluster, admin):
    cluster.managers[0].stop()
    cluster.managers[0].start()
    admin.fails(5, "secret ls")
    admin.follows("unlock", cluster.unlock_key.encode())
    assert admin.types("secret ls -q") == "db\n"


def test_backup_verify_without_a_key_suggests_the_key_flag(cluster, admin):
    (admin.home / "key").write_text(cluster.unlock_key)
    admin.types("backup create saved")
    admin.types("backup verify saved")
    flag = admin.reads(r"pass (--\S+)")
    assert json.loads(admin.types(f"backup verify saved {flag} key --format json"))["verified"]
