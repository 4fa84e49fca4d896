"""How the command and the web page say how far a rollout has come."""

from strongroom.cluster.protocol.api.rollouts import RolloutProgress


def describe_reach(progress: RolloutProgress) -> str:
    """Return how many nodes have the change, such as "2 of 3 nodes"."""
    # Managers of 0.1.0 count tasks only, of which a node may have several.
    tasks, tasks_reached = progress.get("total", 0), progress.get("reached", 0)
    total, reached = progress.get("nodes", tasks), progress.get("nodes_reached", tasks_reached)
    nodes = f"{reached} of {total} {'node' if total == 1 else 'nodes'}"
    # A node counts once all its tasks have the change, so "0 nodes" alone would hide those that do.
    if reached < min(total, tasks_reached):
        return f"{nodes} ({tasks_reached} of {tasks} tasks)"
    return nodes
