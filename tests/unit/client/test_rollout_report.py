"""The messages that commands print about a rollout."""

from strongroom.cluster.client.rollout_report import describe_pause


def test_paused_rollout_message_names_every_node_that_got_the_change():
    states = {"n1": "failed", "n2": "released", "n3": "pending"}
    targets = [{"node": node, "state": state} for node, state in states.items()]
    progress = {"targets": targets, "reached": 0, "total": 3, "nodes_reached": 0, "nodes": 3}
    assert "sent to n1, n2, and" in describe_pause(progress, "unhealthy")
