"""The fixes that `status` suggests for services and nodes restore the right files on the node."""

import asyncio
import contextlib
import time

import pytest

from strongroom.cluster.engine.interface import Put
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.wire import Use
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import value_id
from tests.harness.clusters.running import wait_until
from tests.harness.documentation.advice import Advice
from tests.harness.simulation.processes import InProcessCommandLine
from tests.harness.simulation.programs import RestartedProgram
from tests.harness.simulation.user import ShellUser, admin, cluster

__all__ = ["admin", "cluster"]  # fixtures


class Application:
    """A fake application with an HTTP health check. The check passes only while the password in the
    application's secret file is in the set `accepted`.
    """

    def __init__(self, node):
        self.node, self.accepted, self.url = node, {b"one"}, ""

    def works(self):
        return self.node.read("web", "db") in self.accepted

    async def respond(self, reader, writer):
        with contextlib.closing(writer):
            await reader.read(4096)
            writer.write(b"HTTP/1.1 %d -\r\n\r\n" % (200 if self.works() else 500))


@pytest.fixture
def unchecked(cluster):
    application = Application(cluster.agents[0])
    starting = asyncio.start_server(application.respond, "127.0.0.1", 0)
    with contextlib.closing(cluster.members.loop.run_until_complete(starting)) as server:
        application.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        yield application
        application.node.stop()


@pytest.fixture
def web(unchecked, admin):
    admin.run_ok(f"service update web --health-url {unchecked.url}")
    time.sleep(1)
    return unchecked


def assert_repaired(web, admin):
    assert web.works()
    assert admin.inspect("service", "web")["spec"]["health"]


def attach_wrong_secret(admin, name):
    admin.run_ok(f"secret create {name}", b"wrong")
    admin.run_failing(6, f"service update web --secret source={name},target=db")


@pytest.mark.parametrize(("times", "on_failure"), [(1, "pause"), (2, "pause"), (1, "continue")])
def test_suggested_fix_repairs_a_service_broken_by_a_secret_rotation(web, admin, times, on_failure):
    """The fix must undo the rotation and leave the service's health check in place."""
    for _ in range(times):
        admin.run_failing(6, f"secret rotate db --on-failure {on_failure}", b"wrong")
    Advice(admin.shell, Code.SERVICE_FAILING).follow()
    assert_repaired(web, admin)


def test_suggested_fix_undoes_a_bad_secret_rotation_despite_a_later_service_update(web, admin):
    admin.run_failing(6, "secret rotate db", b"wrong")
    admin.run_ok("service update web --label-add tier=front --detach")
    Advice(admin.shell, Code.SERVICE_FAILING).follow()
    assert_repaired(web, admin)


@pytest.mark.parametrize("times", [1, 2])
def test_suggested_fix_for_a_bad_service_update_does_not_undo_a_secret_rotation(web, admin, times):
    web.accepted.add(b"two")
    admin.run_ok("secret rotate db", b"two")
    web.accepted.remove(b"one")
    for number in range(times):
        attach_wrong_secret(admin, f"other-{number}")
    Advice(admin.shell, Code.SERVICE_FAILING).follow()
    assert_repaired(web, admin)


def test_suggested_fix_undoes_a_bad_service_update_that_was_set_to_continue_on_failure(web, admin):
    admin.run_ok("service update web --update-failure-action continue")
    attach_wrong_secret(admin, "other")
    Advice(admin.shell, Code.SERVICE_FAILING).follow()
    assert_repaired(web, admin)


@pytest.mark.parametrize("undone", ["nothing", "rotation", "rollout", "update"])
def test_status_suggests_no_rollback_for_a_database_outage(web, admin, undone):
    if undone == "update":
        attach_wrong_secret(admin, "other")
    elif undone != "nothing":
        on_failure = "pause" if undone == "rollout" else "continue"
        admin.run_failing(6, f"secret rotate db --on-failure {on_failure}", b"wrong")
    if undone != "nothing":
        Advice(admin.shell, Code.SERVICE_FAILING).follow()
    web.accepted.clear()
    advice = Advice(admin.shell, Code.SERVICE_FAILING)
    assert advice.repairs == []
    assert "500" in advice.look()


def test_status_suggests_no_rollback_if_a_service_fails_because_a_secret_is_corrupt(cluster, admin):
    admin.run_ok("service update web --certificate")
    keyring = cluster.members.managers["m1"].serving().store.keyring
    value = value_id(admin.inspect("secret", "db")["id"], 1)
    damage = Put(keyring.engine_key(Kind.SECRET_VALUE.value, value), b"damaged")
    cluster.members.loop.call_soon(cluster.members.store.commit, [damage])
    cluster.agents[0].stop()
    cluster.agents[0].start()
    assert Advice(admin.shell, Code.SERVICE_FAILING).repairs == []


def test_status_does_not_suggest_removing_a_new_failing_health_check(unchecked, admin):
    admin.run_ok("secret rotate db", b"two")
    admin.run_failing(6, f"service update web --health-url {unchecked.url}")
    assert Advice(admin.shell, Code.SERVICE_FAILING).repairs == []
    assert "rollout resume" in Advice(admin.shell, Code.ROLLOUT_PAUSED).repairs[0]


def test_secret_rollback_is_suggested_only_to_users_who_may_perform_it(cluster, web, admin):
    bob = ShellUser(InProcessCommandLine(cluster.base / "bob"))
    token = admin.run_ok("operator add bob --role member")
    bob.run_ok(f"operator enrol --manager {cluster.managers[0].join}", token.encode())
    admin.run_ok("team create shop --member bob:control --grant team=shop:control")
    admin.run_ok("service update web --label-add team=shop")
    admin.run_failing(6, "secret rotate db", b"wrong")
    assert Advice(bob.shell, Code.SERVICE_FAILING).repairs == []
    admin.run_ok("secret label db team=shop")
    Advice(bob.shell, Code.SERVICE_FAILING).follow()
    assert_repaired(web, admin)


def test_suggested_fix_rolls_back_a_rollout_that_paused_on_a_failure(web, admin):
    admin.run_failing(6, "secret rotate db", b"wrong")
    assert "already sent to n1" in admin.message
    Advice(admin.shell, Code.ROLLOUT_PAUSED).follow()
    assert_repaired(web, admin)


def test_suggested_fix_resumes_a_manually_paused_rollout(cluster, admin):
    cluster.add_agent()
    admin.run_ok("service update web --replicas 2 --update-parallelism 1 --update-delay 10s")
    started = admin.shell.json("secret", "rotate", "db", "--detach", stdin=b"two")
    admin.run_ok(f"rollout pause {started['rollout']}")
    Advice(admin.shell, Code.ROLLOUT_PAUSED).follow()
    assert {node.read("web", "db") for node in cluster.agents} == {b"two"}


def test_suggested_fix_undoes_a_secret_rotation_that_crashes_an_application(cluster, admin):
    node, service_id = cluster.agents[0], admin.inspect("service", "web")["id"]
    admin.run_ok("service update web --label-add tier=front")
    program = RestartedProgram(node.base / "run", service_id, node.mount("web") / "db", bool)
    program.crashes_with = lambda password: password != "one"
    running = cluster.members.loop.create_task(program.run())
    time.sleep(3)
    admin.run_failing(6, "secret rotate db", b"wrong")
    Advice(admin.shell, Code.PROGRAM_OUTDATED).follow()
    wait_until(lambda: program.password == "one", "the program runs")
    running.cancel()


@pytest.mark.parametrize(
    "flags", ["--constraint node.name==n7", "--constraint node.labels.disk==ssd", "--replicas 5"]
)
def test_suggested_fix_gets_a_service_with_no_eligible_node_assigned_to_a_node(
    cluster, admin, flags
):
    admin.run_ok(f"service create shop --secret db --detach {flags}")
    advice = Advice(admin.shell, Code.SERVICE_LACKS_TASKS)
    advice.follow(NODE="n1")
    advice.wait_until_gone()
    assert cluster.agents[0].read("shop", "db") == b"one"


def test_suggested_fix_moves_a_service_back_to_the_node_that_still_runs_the_application(
    cluster, admin
):
    home, other = cluster.agents[0], cluster.add_agent()
    home.stop()
    wait_until(lambda: other.read("web", "db"), "the task has moved", timeout_s=180)
    cluster.members.uses = {("n1", "web"): Use.RUNNING, ("n2", "web"): Use.UNKNOWN}
    home.start()
    Advice(admin.shell, Code.FILES_WITHOUT_TASK).follow()
    admin.run_ok("secret rotate db", b"two")
    assert home.read("web", "db") == b"two"
    assert other.read("web", "db") is None
