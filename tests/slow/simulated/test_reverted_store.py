"""Managers detect that their store was reverted to a snapshot, and tolerate nodes that falsely
report a revert.
"""

import asyncio
import contextlib
import shutil
import time

import pytest

from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.joining import renew_expired
from strongroom.agent.membership.trust import TrustHandover
from strongroom.cluster.control.rules.recovery import restored
from strongroom.cluster.dispatcher import sessions
from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.dispatcher.receipts import Receipts
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol import message_parts
from strongroom.cluster.protocol.errors import PermissionDenied
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import wait_until
from tests.harness.clusters.snapshots import RevertScenario, Snapshot
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster

HOUR = 3_600.0
KEPT = (b"lost", b"only copy")


@contextlib.contextmanager
def new_site(managers=1, agents=1):
    # OpenSSL reads the real date, so the calendar can move by up to these hours.
    with simulated_cluster(managers, agents, start_s=time.time() - 12 * HOUR) as cluster:
        yield RevertScenario(cluster, open_admin_shell(cluster, InProcessCommandLine))


@pytest.fixture
def site():
    with new_site() as made:
        yield made


@pytest.fixture
def two_nodes():
    with new_site(agents=2) as made:
        yield made


def pass_time(site, seconds):
    site.cluster.members.loop.run_until_complete(asyncio.sleep(seconds))


def lose_changes(site):
    """Make the store lose changes that node n1 has already received, by reverting it to a snapshot
    while n1 is offline. Return the snapshot.

    Further writes then raise the store's revision above the last one that n1 saw, so the revision
    alone does not reveal the loss.
    """
    snapshot = Snapshot(site.cluster)
    site.change()
    site.node.stop()
    site.revert(snapshot)
    site.write_past_lost_revision()
    return snapshot


def read_incarnation(site):
    return site.shell.json("status")["incarnation"]


def renew_certificate(site, agent):
    """Renew the node certificate in the data directory of a stopped agent, without starting the
    agent.
    """
    pass_time(site, 2)
    data = DataDirectory(agent.data_dir)
    renew_expired(data.fetch_identity(), data)


def apply_trust_token(site, agent):
    token = site.cluster.managers[0].admin("POST", f"/v1/nodes/{agent.name}/trust", {}).body
    TrustHandover(DataDirectory(agent.data_dir)).request(JoinToken.parse(token["token"]))


def claim_false_revision(site, agent):
    """Restart `agent` so that it claims to have seen a store revision far beyond the real one. Wait
    until the manager blocks the node pending an admin's approval.
    """
    agent.stop()
    data = DataDirectory(agent.data_dir)
    highest = data.load_highest()
    data.save_highest(type(highest)(highest.counter, highest.unique, 10**9))
    agent.start()
    wait_until(lambda: site.waits(agent.name), "the node waits")


@pytest.mark.threat("T-26")
def test_disk_snapshot_restore_is_detected_while_one_manager_is_unreachable():
    with new_site(managers=3, agents=2) as site:
        site.type("secret create own -", b"one")
        site.type("service create shop --secret own --constraint node.name==n2")
        lose_changes(site)
        with site.cluster.members.isolated("m3"):
            site.node.start()
            wait_until(site.waits, "the node waits")
            pass_time(site, 20)
            assert site.files() == KEPT
            assert "n1 by a version" in site.findings()
            wait_until(lambda: site.shell.run("node", "admit", "n1").code == 0, "it is admitted")
            site.store_lost_secrets()
        site.type("secret rotate own -", b"two")
        assert site.cluster.agents[1].read("shop", "own") == b"two"
        assert not site.waits("n2")


@pytest.mark.control("T-26", without="cluster/control/went_back.py::suspend_if_ahead")
def test_undetected_disk_snapshot_restore_would_destroy_recent_secrets_on_a_node(monkeypatch):
    def files_after_a_revert():
        with new_site() as site:
            lose_changes(site)
            site.node.start()
            pass_time(site, 10)
            return site.files()

    assert files_after_a_revert() == KEPT
    monkeypatch.setattr(sessions, "suspend_if_ahead", lambda *_: asyncio.sleep(0, False))
    assert files_after_a_revert() == (b"old", None)


def test_cli_error_after_a_disk_snapshot_restore_says_how_to_continue(site):
    """The client has seen newer data than the snapshot contains."""
    site.node.stop()
    snapshot = Snapshot(site.cluster)
    for number in range(30):
        site.type(f"secret create lost-{number} -", b"x")
    snapshot.revert()
    site.type_advice(site.shell.refused(5, "secret", "ls"), "context use")
    assert site.type("secret ls -q").split() == ["db"]


def test_secret_rotated_too_soon_after_a_disk_snapshot_restore_must_be_rotated_again(site):
    """A rotation counts only once the node that holds the secret has been readmitted."""
    lose_changes(site)
    site.node.start()
    site.wait_for_claim("version")
    site.type("secret rotate db - --detach", b"too early")
    pass_time(site, 5)
    site.type_advice(site.lost()["db"]["detail"], "node admit")
    pass_time(site, 60)
    assert site.lost()["db"]["outcome"] == "must be rotated"
    site.store_lost_secrets()


def test_disk_snapshot_restore_is_detected_despite_a_false_record_of_a_secret_delivery(site):
    lose_changes(site)
    site.type("secret rotate db - --detach", b"other bytes")
    # As the dead session does that a snapshot with memory brings back.
    store = site.cluster.members.managers["m1"].serving().store
    node_id = site.shell.json("node", "inspect", "n1")["id"]
    assignments = assignments_of(store.view, node_id).values()
    receipts = Receipts(store, site.cluster.members.clock, "m" * 26, store._entropy)
    site.cluster.members.loop.run_until_complete(receipts.ensure(node_id, assignments))
    site.node.start()
    site.type_advice(site.wait_for_claim("version"), "node admit")
    site.store_lost_secrets()


def test_disk_snapshot_restore_is_detected_from_a_node_report_split_into_several_messages(
    site, monkeypatch
):
    lose_changes(site)
    monkeypatch.setattr(
        "strongroom.agent.session.session.split_held",
        lambda held: [*message_parts.split_held(()), *message_parts.split_held(held)],
    )
    site.node.start()
    site.wait_for_claim("version")
    assert site.files() == KEPT


@pytest.mark.parametrize("has_renewed", [False, True])
def test_each_affected_node_must_be_readmitted_separately_after_a_disk_snapshot_restore(
    two_nodes, has_renewed
):
    site, other = two_nodes, two_nodes.cluster.agents[1]
    snapshot = Snapshot(site.cluster)
    site.change()
    site.type("service create shop --secret key --constraint node.name==n2")
    site.node.stop()
    if has_renewed:
        renew_certificate(site, site.node)
    site.revert(snapshot)
    site.type("secret rotate db - --detach", b"other bytes")
    wait_until(lambda: site.waits("n2"), "n2 waits")
    pass_time(site, 5)
    site.type("node admit n2")
    site.type("backup lost --discard-all --node n2")
    wait_until(lambda: other.read("shop", "key") is None, "n2 follows")
    begun = read_incarnation(site)

    site.node.start()
    site.type_advice(site.wait_for_claim("certificate" if has_renewed else "version"), "node admit")
    assert read_incarnation(site) == begun
    site.store_lost_secrets()


def test_recovering_an_outdated_secret_value_does_not_overwrite_the_latest_value_on_a_node(
    two_nodes,
):
    site, late = two_nodes, two_nodes.cluster.agents[1]
    site.type("service create shop --secret db --constraint node.name==n2")
    snapshot = Snapshot(site.cluster)
    site.type("secret rotate db -", b"lost")
    site.node.stop()
    site.type("secret rotate db - --detach", b"newest")
    wait_until(lambda: late.read("shop", "db") == b"newest", "n2 has it")
    late.stop()
    site.revert(snapshot)
    site.node.start()
    wait_until(site.lost, "n1 reports")
    site.type("node admit n1")
    site.type("secret rotate db - --detach", b"lost")
    wait_until(lambda: not site.lost(), "n1 follows")

    late.start()
    wait_until(site.lost, "n2 reports")
    site.type_advice(site.lost()["db"]["detail"], "node admit")
    pass_time(site, 10)
    assert site.lost()["db"]["outcome"] == "must be rotated"
    assert late.read("shop", "db") == b"newest"
    site.type("secret rotate db -", b"newest")
    assert site.lost() == {}
    assert site.node.read("web", "db") == b"newest"


def test_leaked_secret_is_not_suggested_for_recovery_after_a_disk_snapshot_restore(two_nodes):
    site = two_nodes
    site.type("service create shop --secret db --constraint node.name==n2")
    site.cluster.agents[1].stop()
    snapshot = Snapshot(site.cluster)
    site.type("secret rotate db - --detach", b"lost")
    wait_until(lambda: site.files()[0] == b"lost", "n1 has it")
    site.revert(snapshot)
    wait_until(site.lost, "n1 reports")
    site.type("node admit n1")
    assert "export" in site.lost()["db"]["detail"]
    site.shell.run("node", "evict", "n2", "--rotate")
    assert "export" not in site.lost()["db"]["detail"]


def test_two_successive_disk_snapshot_restores_are_both_detected(site):
    for _ in range(2):
        lose_changes(site)
        site.node.start()
        site.type_advice(site.wait_for_claim("version"), "node admit")
        site.store_lost_secrets()
        site.type("service update web --secret-rm key")
        site.type("secret rm key --drop-rollback")


def test_node_keeps_its_secrets_if_a_manager_is_restored_twice_from_the_same_disk_snapshot(site):
    snapshot = lose_changes(site)
    site.node.start()
    site.type_advice(site.wait_for_claim("version"), "node admit")
    site.store_lost_secrets()
    site.revert(snapshot)
    wait_until(lambda: "n1 obeyed a later incarnation" in site.findings(), "it is reported")
    assert not site.waits()
    apply_trust_token(site, site.node)
    assert "later incarnation" not in site.wait_for_claim("version")
    site.type("node admit n1")
    pass_time(site, 60)
    assert site.files() == (b"newest", b"only copy")
    assert site.lost().keys() == {"db", "key"}


def test_token_from_node_trust_command_readmits_a_node_with_newer_data_than_the_store(site):
    lose_changes(site)
    site.node.start()
    site.wait_for_claim("version")
    apply_trust_token(site, site.node)
    wait_until(lambda: site.shell.json("node", "inspect", "n1")["state"] == "ready", "it is ready")
    site.store_lost_secrets()


def test_renewing_a_certificate_unknown_to_the_store_reveals_a_disk_snapshot_restore(site):
    snapshot = Snapshot(site.cluster)
    site.change()
    site.node.stop()
    renew_certificate(site, site.node)
    site.revert(snapshot)
    with pytest.raises(PermissionDenied, match="strongroom node admit n1"):
        renew_certificate(site, site.node)  # the request of an agent whose certificate has expired
    assert "n1 by a certificate" in site.findings()
    site.node.start()
    site.type("node admit n1")
    site.store_lost_secrets()


def test_disk_snapshot_restore_is_detected_even_if_the_clock_was_also_set_back(site):
    snapshot = Snapshot(site.cluster)
    site.cluster.members.clock.move_calendar(HOUR)
    site.change()
    site.node.stop()
    site.cluster.members.clock.move_calendar(-HOUR)
    site.revert(snapshot)
    site.type("secret rotate db - --detach", b"other bytes")
    site.write_past_lost_revision()
    site.node.start()
    site.type_advice(site.wait_for_claim("version"), "node admit")
    site.store_lost_secrets()


def test_rebooted_node_gets_no_secrets_after_a_disk_snapshot_restore_until_readmitted(site):
    snapshot = Snapshot(site.cluster)
    for number in range(10):
        site.type("secret rotate db -", b"lost %d" % number)
    site.node.stop()
    shutil.rmtree(site.node.mount("web"))
    site.revert(snapshot)
    site.node.start()
    wait_until(site.waits, "the node waits")
    assert site.files() == (None, None)
    site.type("node admit n1")
    wait_until(lambda: site.files() == (b"old", None), "the node follows")


# A node that lies.


def share_a_scheduled_secret(site):
    site.type("secret create token --generate password --rotate-every 1m --overlap 10s")
    site.type("service create all --secret token --replicas 2")


def follows_the_schedule(site):
    seen = set()
    for seconds in (70, 70, 0):
        seen.add(site.node.read("all", "token"))
        pass_time(site, seconds)
    return len(seen) == 3


@pytest.mark.threat("T-26")
def test_false_report_of_a_disk_snapshot_restore_blocks_only_the_reporting_node(two_nodes):
    site, liar = two_nodes, two_nodes.cluster.agents[1]
    share_a_scheduled_secret(site)
    site.type(
        "service create leased --secret source=db,on-lease-loss=wipe --constraint node.name==n2"
    )
    before, had = read_incarnation(site), liar.read("all", "token")
    claim_false_revision(site, liar)

    assert follows_the_schedule(site)
    versions = site.shell.json("secret", "inspect", "token")["versions"]
    assert [version["state"] for version in versions].count("active") <= 1, (
        "old versions are retired"
    )
    site.type("secret rotate db - --detach", b"new")
    wait_until(lambda: site.files() == (b"new", None), "the other node has it", timeout_s=2)
    assert read_incarnation(site) == before
    assert liar.read("all", "token") == had
    assert liar.read("leased", "db") is None
    assert not site.waits("n1")

    site.type("node evict n2")
    wait_until(lambda: liar.read("all", "token") is None, "the node wipes")
    assert "claim" not in site.findings()
    names = site.cluster.members.managers["m1"].serving().store.view.names
    assert not [name for name in names if "ahead" in name]


@pytest.mark.control(
    "T-26", without="cluster/control/rules/recovery/nodes_ahead.py::get_open_report"
)
def test_false_report_of_a_disk_snapshot_restore_does_not_block_scheduled_rotations(
    monkeypatch,
):
    """The second run shows that rotations would stop if they waited for the reporting node."""

    def others_go_on():
        with new_site(agents=2) as site:
            share_a_scheduled_secret(site)
            claim_false_revision(site, site.cluster.agents[1])
            site.cluster.agents[1].stop()
            return follows_the_schedule(site)

    assert others_go_on()
    monkeypatch.setattr(restored, "get_open_report", lambda *_: None)
    assert not others_go_on()


def test_node_can_be_readmitted_after_each_of_two_false_reports_of_a_disk_snapshot_restore(site):
    for _ in range(2):
        claim_false_revision(site, site.node)
        site.type("node admit n1")
        site.node.stop()
        renew_certificate(site, site.node)
    site.node.start()
    site.type("secret rotate db -", b"new")
    assert site.files()[0] == b"new"


def test_false_report_of_a_disk_snapshot_restore_does_not_block_a_ca_rotation(two_nodes):
    claim_false_revision(two_nodes, two_nodes.cluster.agents[1])
    two_nodes.cluster.agents[1].stop()
    two_nodes.type("ca rotate workload --detach")
    pass_time(two_nodes, 300)
    assert not any(authority.get("step") for authority in two_nodes.shell.json("ca", "ls"))


# No false alarm.


def test_manager_lag_or_restart_is_not_mistaken_for_a_disk_snapshot_restore():
    with new_site(managers=3) as site:
        members = site.cluster.members
        for number in range(3):
            for name in ("m1", "m2", "m3"):
                members.engine(name).lag_s = 0.0
            names = {row["id"]: row["name"] for row in site.shell.json("manager", "ls")}
            holder = names[site.shell.json("node", "inspect", "n1")["manager"]]
            for name in {"m1", "m2", "m3"} - {holder}:
                members.engine(name).lag_s = 3.0
            manager = site.cluster.managers[int(holder[1]) - 1]
            site.cluster.call("POST", "/v1/secrets/db/versions", b"%d" % number, managers=[manager])
            wait_until(lambda n=number: site.files()[0] == b"%d" % n, "the node has it")
            manager.stop()
            pass_time(site, 30)
            manager.start()
            site.cluster.unlock_all()
        Snapshot(site.cluster)
        site.type("secret rotate db -", b"last")
        assert site.files()[0] == b"last"
        assert "node.ahead_of_store" not in {event.name for event in members.events}


def test_thief_with_an_old_node_certificate_cannot_lock_out_the_real_node(site):
    stolen = site.node.base / "stolen"
    site.node.stop()
    shutil.copytree(site.node.data_dir, stolen)
    apply_trust_token(site, site.node)
    site.node.start()
    with pytest.raises(PermissionDenied, match="cannot return"):
        renew_expired(DataDirectory(stolen).fetch_identity(), DataDirectory(stolen))
    site.type("secret rotate db -", b"new")
    assert site.files()[0] == b"new"
