"""Faults injected into the simulated cluster take effect and can be undone."""

from tests.harness.simulation.cluster import simulate


def test_an_isolated_or_stopped_node_is_down_until_it_returns(seed):
    async def story(cluster):
        await cluster.stop_agent("n2")
        with cluster.isolated("n1"):
            assert await cluster.reaches_state("n2", "down", 30)
            assert await cluster.reaches_state("n1", "down", 60)
            assert await cluster.reaches_state("n3", "ready", 1)
        cluster.start_agent("n2")
        assert await cluster.reaches_state("n1", "ready", 15)
        assert await cluster.reaches_state("n2", "ready", 15)

    simulate(story, seed)
