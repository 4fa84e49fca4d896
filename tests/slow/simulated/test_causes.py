"""One cause is one problem in `status`, while its JSON keeps a finding for each consequence."""

import time

import pytest

from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clusters.running import wait_until
from tests.harness.documentation.advice import Advice, list_findings
from tests.harness.simulation.processes import InProcessCommandLine
from tests.harness.simulation.programs import RestartedProgram
from tests.harness.simulation.trials import prepare
from tests.harness.simulation.user import ShellUser, admin, cluster

__all__ = ["admin", "cluster", "prepare"]  # fixtures

N1_IS_DOWN = {"code": "node_down", "objects": [{"kind": "node", "name": "n1"}]}


def list_problems(user, flags="", level="unhealthy"):
    lines = user.run_ok(f"status {flags}").splitlines()
    return [line for line in lines if line.startswith(f"{level}: ")]


def list_local_problems(admin, manager):
    return list_problems(admin, f"--admin-socket {manager.admin_socket}")


def enrol_member(cluster, admin):
    """Return a member who controls what has the label team=shop."""
    bob = ShellUser(InProcessCommandLine(cluster.base / "bob"))
    token = admin.run_ok("operator add bob --role member")
    bob.run_ok(f"operator enrol --manager {cluster.managers[0].join}", token.encode())
    admin.run_ok("team create shop --member bob:control --grant team=shop:control")
    return bob


def stop_node(cluster):
    cluster.agents[0].stop()
    time.sleep(40)


def test_dead_node_is_one_problem_that_names_its_services_and_its_machine(cluster, admin):
    for number in range(12):  # more than `status` names
        admin.run_ok(f"service create s{number:02} --secret db")
    stop_node(cluster)
    (problem,) = list_problems(admin)
    assert "s00, s01" in problem
    assert "3 more" in problem
    assert "On node n1, start the agent" in problem
    assert "`sudo systemctl start strongroom-agent`" in problem
    assert len(list_local_problems(admin, cluster.managers[0])) == 1
    consequences = list_findings(admin.shell, Code.SERVICE_LACKS_TASKS)
    assert [finding["cause"] for finding in consequences] == [N1_IS_DOWN] * 11


@pytest.mark.parametrize("flags", ["--constraint node.name==n7", "--replicas 2"])
def test_service_that_would_lack_nodes_anyway_is_not_blamed_on_a_dead_node(cluster, admin, flags):
    admin.run_ok(f"service create shop --secret db --detach {flags}")
    stop_node(cluster)
    findings = list_findings(admin.shell, Code.SERVICE_LACKS_TASKS)
    assert [finding.get("cause") for finding in findings] == [None, N1_IS_DOWN]
    assert len(list_problems(admin)) == 2


def test_member_learns_that_a_dead_node_is_the_cause_but_not_its_name(cluster, admin):
    bob = enrol_member(cluster, admin)
    admin.run_ok("service update web --label-add team=shop")
    stop_node(cluster)
    assert len(list_problems(bob)) == 1
    (finding,) = list_findings(bob.shell, Code.SERVICE_LACKS_TASKS)
    assert finding["cause"] == {"code": "node_down", "objects": []}


def test_rollout_that_an_unresponsive_node_has_paused_belongs_to_that_problem(cluster, admin):
    admin.run_ok("service update web --update-parallelism 1 --update-patience 2s")
    with cluster.members.isolated("n1"):
        admin.run_ok("secret rotate db --detach", b"two")
        wait_until(lambda: admin.shell.json("status")["nodes"].get("unresponsive"), "n1 hangs")
        (paused,) = list_findings(admin.shell, Code.ROLLOUT_PAUSED)
        assert paused["cause"] == {**N1_IS_DOWN, "code": "node_acknowledges_nothing"}
        assert len(list_problems(admin)) == 1


@pytest.mark.parametrize("flags", ["", "--global"])
def test_unresponsive_node_is_reported_like_a_dead_one(cluster, admin, flags):
    bob = enrol_member(cluster, admin)
    admin.run_ok(f"service create shop --secret db --label team=shop {flags}")
    with cluster.members.isolated("n1"):
        admin.run_ok("secret rotate db --detach", b"two")
        wait_until(lambda: admin.shell.json("status")["nodes"].get("unresponsive"), "n1 hangs")
        assert "n1" not in bob.run_ok("status --format json")
        (problem,) = list_problems(bob)
        assert problem.endswith("; an admin sees which. Service shop lacks nodes")
        assert f"0/{'global' if flags else 1} (1 failing)" in bob.run_ok("service ls")
        (problem,) = list_problems(admin)
        assert "Services shop, web lack nodes" in problem
        assert "On node n1" in problem
        assert len(list_local_problems(admin, cluster.managers[0])) == 1
    wait_until(lambda: not list_problems(admin), "n1 responds again")


def test_lost_majority_is_one_problem_whose_repair_brings_it_back(cluster, admin):
    for _ in range(2):
        cluster.join_manager(cluster.add_manager())
    survivor, *others = cluster.managers
    for manager in others:
        manager.stop()
        manager.start()
    time.sleep(30)
    (problem,) = list_problems(admin)
    assert "m2 is down" in problem
    assert "On managers m2, m3, then unlock it: `sudo strongroom unlock --detach`" in problem
    assert len(list_local_problems(admin, survivor)) == 1
    assert {finding["cause"]["code"] for finding in list_findings(admin.shell, "manager_down")} == {
        "no_majority"
    }
    advice = Advice(admin.shell, Code.NO_MAJORITY, on=others[0])
    advice.follow(cluster.unlock_key.encode())
    advice.wait_until_gone()
    admin.run_ok("secret rotate db", b"two")


@pytest.mark.parametrize("after_s", [0, 2, 4])
def test_lost_majority_is_one_problem_from_the_start(cluster, admin, after_s):
    for _ in range(2):
        cluster.join_manager(cluster.add_manager())
    for manager in cluster.managers[1:]:
        manager.stop()
    time.sleep(after_s)
    (problem,) = list_problems(admin)
    assert "reaches no majority" in problem
    assert "`sudo strongroom unlock --detach`" in problem


def test_two_dead_managers_of_five_are_two_problems(cluster, admin):
    for _ in range(4):
        cluster.join_manager(cluster.add_manager())
    for manager in cluster.managers[3:]:
        manager.stop()
    time.sleep(30)
    fourth, fifth = list_problems(admin)
    assert "On manager m4," in fourth
    assert "On manager m5," in fifth


@pytest.fixture
def crashed(cluster, admin):
    """Let a wrong value of `db` crash the program of `web`, and return the member bob."""
    bob = enrol_member(cluster, admin)
    node, service_id = cluster.agents[0], admin.inspect("service", "web")["id"]
    program = RestartedProgram(node.base / "run", service_id, node.mount("web") / "db", bool)
    program.crashes_with = lambda password: password != "one"
    running = cluster.members.loop.create_task(program.run())
    time.sleep(3)
    admin.run_failing(6, "secret rotate db", b"wrong")
    time.sleep(3)
    yield bob
    running.cancel()


def test_failed_rotation_is_one_problem_with_one_rollback(cluster, admin, crashed):
    (problem,) = list_problems(admin)
    assert problem.count(" rollback ") == 1
    (finding,) = list_findings(admin.shell, Code.PROGRAM_OUTDATED)
    assert finding["cause"]["code"] == "failed_change"
    assert {"kind": "secret", "name": "db"} in finding["cause"]["objects"]
    assert len(list_local_problems(admin, cluster.managers[0])) == 1
    assert len(list_problems(crashed)) == 1


def test_failed_rotation_is_one_problem_for_a_member_if_the_service_is_anothers(admin, crashed):
    admin.run_ok("secret label db team=shop")
    (problem,) = list_problems(crashed)
    assert "secret rollback db --to 1" in problem
    assert "web" not in crashed.run_ok("status --format json")


def test_member_does_not_learn_which_secret_of_another_team_crashed_their_service(admin, crashed):
    admin.run_ok("service update web --label-add team=shop --detach")
    (paused,) = list_findings(admin.shell, Code.ROLLOUT_PAUSED)
    (finding,) = list_findings(crashed.shell, Code.PROGRAM_OUTDATED)
    assert "cause" not in finding
    assert paused["objects"][0]["name"] not in crashed.run_ok("status --format json")


def test_rollback_for_a_stopped_program_succeeds_and_status_says_where_to_start_it(prepare):
    trial = prepare("rotate check-fails process")
    assert trial.run("secret rotate web-v new").code == 6
    Advice(trial.shell, Code.SERVICE_FAILING).follow()
    time.sleep(5)
    assert trial.agent.read("web", "V") == b"old"
    trial.stop_program()
    trial.program.password = "ended"
    time.sleep(30)
    (start,) = Advice(trial.shell, Code.SERVICE_FAILING).finding["fixes"]
    assert start["command"] == "strongroom-agent exec --service web -- PROGRAM"
    assert start["on"] == {"kind": "node", "names": ["n1"], "as_root": True}
