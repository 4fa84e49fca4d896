"""What a command says about a rollout."""

from strongroom.cluster.client.rollout_report import describe_pause


def test_a_pause_also_names_the_nodes_whose_check_has_not_failed_yet():
    states = {"n1": "failed", "n2": "released", "n3": "pending"}
    targets = [{"node": node, "state": state} for node, state in states.items()]
    assert "sent to n1, n2, and" in describe_pause({"targets": targets, "total": 3}, "unhealthy")
