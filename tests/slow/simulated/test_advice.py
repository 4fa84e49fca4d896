"""The advice in the error messages that new users meet solves their problem.

Each test causes an error, runs the suggested command, and checks the result. It fills in only
placeholders such as NAME.
"""

import json
import subprocess

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.clusters.snapshots import Snapshot
from tests.harness.documentation.how_to_pages import PAGES
from tests.harness.documentation.pages import read_section
from tests.harness.simulation.processes import InProcessCommandLine
from tests.harness.simulation.user import ShellUser, admin, cluster

__all__ = ["admin", "cluster"]  # fixtures


@pytest.fixture
def newcomer(cluster):
    return ShellUser(InProcessCommandLine(cluster.base / "bob"))


@pytest.fixture
def bob(cluster, admin, newcomer):
    token = admin.run_ok("operator add bob --role member")
    newcomer.run_ok(f"operator enrol --manager {cluster.managers[0].join}", token.encode())
    return newcomer


def read_files(cluster, service="web", node=0):
    mounted = cluster.agents[node].mount(service).glob("[!.]*")
    return {file.name: file.read_bytes() for file in mounted}


def follow_link(user):
    """Take further advice from the section of the manual that the last error links to."""
    user.message = read_section(PAGES, user.extract_from_message(r"docs/how-to/(\S+)"))


# Secrets.


def test_creating_an_existing_secret_suggests_secret_rotate(cluster, admin):
    admin.run_failing(1, "secret create DB", b"two")
    admin.follow_advice("secret rotate", b"two")
    assert read_files(cluster) == {"db": b"two"}


def test_value_given_as_argument_is_refused_with_advice_to_use_a_file(cluster, admin):
    admin.run_failing(1, "secret rotate db hunter2")
    assert "hunter2" not in admin.message
    (admin.home / "value").write_text("hunter2")
    admin.run_ok(
        f"secret rotate db {admin.extract_from_message('name a (file)').replace('file', 'value')}"
    )
    assert read_files(cluster) == {"db": b"hunter2"}


def test_unknown_secret_name_suggests_secret_ls(admin):
    admin.run_failing(1, "secret inspect bd")
    assert "\ndb " in admin.follow_advice("secret ls")


def test_error_for_the_generate_flag_without_a_value_suggests_a_working_value(cluster, admin):
    """The secret was set by hand, so it has no generator that the flag could default to."""
    admin.run_failing(1, "secret rotate db --generate")
    admin.follow_advice("secret rotate")
    assert len(read_files(cluster)["db"]) == 32


def test_rotate_every_flag_without_generate_flag_suggests_adding_it(cluster, admin):
    line = "secret create key --rotate-every 1h"
    admin.run_failing(2, line, b"typed")
    admin.run_ok(f"{line} " + admin.extract_from_message(r"(--generate \w+),"))
    admin.run_ok("service update web --secret-add key")
    assert len(read_files(cluster)["key"]) == 32
    assert admin.inspect("secret", "key")["schedule"]["every_s"] == 3600


def test_removing_a_secret_in_use_suggests_how_to_detach_it(cluster, admin):
    admin.run_ok("secret create key", b"other")
    admin.run_ok("config create settings --template", b'{{ secret "db" }}')
    admin.run_ok("service update web --secret-add key --config-add settings")
    admin.run_failing(1, "secret rm db")
    admin.follow_advice("service update")
    admin.run_failing(1, "secret rm db")
    admin.follow_advice("secret rm")
    assert admin.run_ok("secret ls -q").split() == ["key"]
    assert read_files(cluster) == {"key": b"other"}


def test_reimporting_a_changed_env_file_suggests_how_to_update_the_values(cluster, admin):
    (admin.home / ".env").write_text("PASSWORD=first\n")
    admin.run_ok("secret import .env --service shop")
    (admin.home / ".env").write_text("PASSWORD=second\n")
    admin.run_failing(1, "secret import .env --service shop")
    admin.follow_advice("secret import")
    assert read_files(cluster, "shop") == {"PASSWORD": b"second"}


# Services.


def test_service_create_with_a_missing_secret_suggests_secret_create(cluster, admin):
    admin.run_failing(1, line := "service create shop --secret key")
    admin.follow_advice("secret create", b"new")
    admin.run_ok(line)
    assert read_files(cluster, "shop") == {"key": b"new"}


def test_creating_an_existing_service_suggests_service_update(cluster, admin):
    admin.run_ok("secret create key", b"new")
    admin.run_failing(1, "service create web --secret db --secret key")
    admin.run_ok(admin.command("service update") + " --secret db --secret key")
    assert read_files(cluster) == {"db": b"one", "key": b"new"}


def test_misspelt_flag_for_detaching_a_secret_gets_a_working_suggestion(cluster, admin):
    admin.run_ok("secret create key", b"other")
    admin.run_ok("service update web --secret-add key")
    admin.run_failing(2, "service update web --remove-secret db")
    admin.run_ok(f"service update web {admin.extract_from_message('did you mean `(.*?)`')} db")
    assert read_files(cluster) == {"key": b"other"}


def test_misspelt_flag_for_attaching_a_secret_gets_a_working_suggestion(cluster, admin):
    admin.run_ok("secret create key", b"other")
    admin.run_failing(2, "service update web --add-secret key")
    admin.run_ok(f"service update web {admin.extract_from_message('did you mean `(.*?)`')} key")
    assert read_files(cluster) == {"db": b"one", "key": b"other"}


def test_template_with_an_unattached_secret_suggests_the_secret_flag(cluster, admin):
    admin.run_ok("config create settings --template", b'password={{ secret "db" }}')
    admin.run_failing(1, line := "service create shop --config settings")
    admin.run_ok(f"{line} " + admin.extract_from_message(r"add (--secret \S+)"))
    assert read_files(cluster, "shop")["settings"] == b"password=one"


def test_error_for_a_node_hostname_constraint_suggests_using_node_name(cluster, admin):
    cluster.add_agent()
    admin.run_failing(1, "service create shop --secret db --constraint node.hostname==n2")
    constraint = admin.extract_from_message(r"(node\.name==\w+)", VALUE="n2")
    admin.run_ok(f"service create shop --secret db --constraint {constraint}")
    assert read_files(cluster, "shop") == {}
    assert read_files(cluster, "shop", node=1) == {"db": b"one"}


def test_asking_for_disabled_service_logs_suggests_how_to_enable_them(admin):
    admin.run_failing(1, "service logs web")
    admin.follow_advice("service update")
    assert admin.inspect("service", "web")["spec"]["logs"]


@pytest.mark.parametrize("check", ["test -s {} || exit 1", "/bin/grep -q 'it is' {}"])
def test_docker_style_health_cmd_gets_a_working_replacement_suggested(admin, tmp_path, check):
    file = tmp_path / "ready"
    admin.run_failing(1, f'service create shop --health-cmd "{check.format(file)}"')
    # No node fits, because the simulation cannot run a node's commands.
    line = "service create shop --detach --constraint node.name==none --health-cmd "
    admin.run_ok(line + admin.extract_from_message("write (.*)"))
    command = admin.inspect("service", "shop")["spec"]["health"]["command"]
    for content, code in (("it is ready", 0), ("", 1)):
        file.write_text(content)
        assert subprocess.run(command, check=False).returncode == code


def test_rotation_timeout_suggests_rollout_inspect(cluster, admin):
    cluster.agents[0].stop()
    admin.run_failing(4, "secret rotate db --timeout 2s", b"two")
    show = admin.command("rollout inspect") + " --format json"
    assert json.loads(admin.run_ok(show))["reached"] == 0
    cluster.agents[0].start()
    wait_until(lambda: json.loads(admin.run_ok(show))["reached"] == 1, "the node has it")
    assert read_files(cluster) == {"db": b"two"}


def test_rollout_inspect_with_an_unknown_name_suggests_rollout_ls(admin):
    admin.run_failing(1, "rollout inspect wbe")
    (row,) = (line for line in admin.follow_advice("rollout ls").splitlines() if " web " in line)
    assert admin.inspect("rollout", row.split()[0])["name"] == "web"


# Habits from Docker and Vault.


def test_vault_style_kv_put_suggests_secret_create_and_rotate(cluster, admin):
    admin.run_failing(2, "kv put key value=first")
    rotate = admin.command("secret rotate", NAME="key")
    admin.follow_advice("secret create", b"first", NAME="key")
    admin.run_ok("service update web --secret-add key")
    admin.run_ok(rotate, b"second")
    assert read_files(cluster)["key"] == b"second"


def test_unknown_command_get_links_to_the_section_on_reading_a_value(admin):
    admin.run_failing(2, "get db")
    place = admin.extract_from_message(r"docs/how-to/([\w.#-]+)").replace(".md", "")
    assert "strongroom-agent exec" in read_section(PAGES, place)


def test_service_create_with_name_flag_suggests_a_positional_name(cluster, admin):
    admin.run_failing(2, "service create --name shop --secret db")
    admin.run_ok(admin.command("service create", NAME="shop") + " --secret db")
    assert read_files(cluster, "shop") == {"db": b"one"}


def test_ps_command_suggests_service_ps(admin):
    admin.run_failing(2, "ps")
    assert "\nn1 " in admin.follow_advice("service ps", SERVICE="web")


def test_config_update_suggests_creating_and_attaching_a_new_config(cluster, admin):
    admin.run_ok("config create old", b"debug")
    admin.run_ok("service update web --config-add old")
    (admin.home / "file").write_text("quiet")
    admin.run_failing(2, "config update old file")
    update = admin.command("service update", SERVICE="web", FILE_NAME="old", NEW="new")
    admin.follow_advice("config create", NEW="new", FILE="file")
    admin.run_ok(update)
    assert read_files(cluster) == {"db": b"one", "old": b"quiet"}


def test_events_command_with_a_since_duration_suggests_the_audit_query_command(admin):
    admin.run_failing(1, "events --since 1h")
    assert "secret.create" in admin.follow_advice("audit query")


def test_node_add_and_service_scale_suggest_working_commands(cluster, admin):
    admin.run_failing(2, "node add n2")
    token = admin.follow_advice("token create").strip()
    cluster.agents.append(agent := cluster._new_agent("n2", ()))
    agent.join(token, [cluster.managers[0].join])
    agent.start()
    admin.run_ok("service create shop --secret db")
    admin.run_failing(2, "service scale shop=2")
    admin.follow_advice("service update", NAME="shop", N="2")
    assert read_files(cluster, "shop") == read_files(cluster, "shop", node=1) == {"db": b"one"}


# People.


@pytest.mark.parametrize(("code", "line"), [(1, "secret ls"), (2, "login")])
def test_user_without_cli_credentials_is_advised_to_run_operator_enrol(
    cluster, admin, newcomer, code, line
):
    token = admin.run_ok("operator add bob --role admin")
    newcomer.run_failing(code, line)
    if line != "login":
        follow_link(newcomer)
    newcomer.follow_advice("operator enrol", token.encode(), HOST=cluster.managers[0].join)
    assert newcomer.run_ok("secret ls -q") == "db\n"


def test_adding_an_existing_operator_suggests_how_to_get_a_new_token(admin, bob):
    admin.run_failing(1, "operator add bob --role member")
    bob.run_ok("operator enrol --again", admin.follow_advice("operator add").encode())
    assert bob.run_ok("secret ls -q") == ""


def test_refused_operator_token_suggests_how_to_get_another(cluster, admin, newcomer):
    token = admin.run_ok("operator add bob --role admin")
    admin.run_ok("token rm " + " ".join(admin.run_ok("token ls -q").split()))
    enrol = f"operator enrol --manager {cluster.managers[0].join}"
    newcomer.run_failing(3, enrol, token.encode())
    newcomer.run_ok(enrol, admin.run_ok(newcomer.command("operator add", NAME="bob")).encode())
    assert newcomer.run_ok("secret ls -q") == "db\n"


def test_removed_operator_is_linked_to_the_steps_that_restore_access(admin, bob):
    admin.run_ok("operator rm bob")
    bob.run_failing(3, "secret ls")
    follow_link(bob)
    token = admin.run_ok(bob.command("operator add", NAME="bob", ROLE="admin"))
    bob.follow_advice("operator enrol", token.encode())
    assert bob.run_ok("secret ls -q") == "db\n"


def test_user_who_may_not_create_a_secret_is_told_how_to_get_permission(admin, bob):
    admin.run_ok("team create shop --grant team=shop:control")
    bob.run_failing(3, line := "secret create key", b"new")
    admin.run_ok(bob.command("team update", TEAM="shop"))
    bob.run_failing(3, line, b"new")
    bob.run_ok(f"{line} " + bob.extract_from_message(r"add (--label \S+)"), b"new")
    assert bob.run_ok("secret ls -q") == "key\n"


def test_wrong_flag_for_removing_a_team_member_gets_a_working_suggestion(admin, bob):
    admin.run_ok("secret label db team=shop")
    admin.run_ok("team create shop --member bob:view --grant team=shop:control")
    assert bob.run_ok("secret ls -q") == "db\n"
    admin.run_failing(2, "team update shop --rm-member bob")
    admin.run_ok(f"team update shop {admin.extract_from_message('did you mean `(.*?)`')} bob")
    assert bob.run_ok("secret ls -q") == ""


def test_operator_erased_by_a_disk_snapshot_restore_is_advised_to_enrol_again(
    cluster, admin, request
):
    snapshot = Snapshot(cluster)
    bob = request.getfixturevalue("bob")
    for number in range(10):
        admin.run_ok(f"secret create lost-{number}", b"value")
    bob.run_ok("secret ls")
    snapshot.revert()
    for user in (admin, bob):
        user.run_failing(5, "secret ls")
        user.follow_advice("context use")
    bob.run_failing(3, "secret ls")
    assert "restored" in bob.message
    token = admin.run_ok(bob.command("operator add", ROLE="admin"))
    bob.follow_advice("operator enrol", token.encode())
    assert bob.run_ok("secret ls -q") == "db\n"


# Managers.


def test_locked_manager_error_suggests_unlock(cluster, admin):
    cluster.managers[0].stop()
    cluster.managers[0].start()
    admin.run_failing(5, "secret ls")
    admin.follow_advice("unlock", cluster.unlock_key.encode())
    assert admin.run_ok("secret ls -q") == "db\n"


def test_backup_verify_without_a_key_suggests_the_key_flag(cluster, admin):
    (admin.home / "key").write_text(cluster.unlock_key)
    admin.run_ok("backup create saved")
    admin.run_ok("backup verify saved")
    flag = admin.extract_from_message(r"pass (--\S+)")
    assert json.loads(admin.run_ok(f"backup verify saved {flag} key --format json"))["verified"]
