"""The messages that commands print about a rollout."""

from strongroom.cluster.client.rollout_report import describe_pause


def test_paused_rollout_message_names_every_node_that_got_the_change():
    states = {"n1": "failed", "n2": "released", "n3": "pending"}
    targets = [{"node": node, "state": state} for node, state in states.items()]
    assert "sent to n1, n2, and" in describe_pause({"targets": targets, "total": 3}, "unhealthy")
