"""`events --follow` continues after its manager is killed and restarted."""

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import running_cluster, wait_until


@pytest.mark.parametrize("engine", ["sqlite", "etcd"])
def test_followed_event_stream_prints_each_event_once_despite_a_manager_crash(engine: str) -> None:
    with running_cluster(agents=0, engine=engine) as cluster:
        (manager,) = cluster.managers
        shell = open_admin_shell(cluster)
        follower = shell.start("events", "--follow", "-q", "--filter", "type=secret")
        try:
            number = 0

            def is_following() -> bool:
                nonlocal number
                number += 1
                cluster.create_secret(f"try-{number}", b"1")
                return "try-" in follower.text()

            wait_until(is_following, "the follower follows")
            cluster.create_secret("before", b"1")
            manager.kill()
            manager.start()
            manager.unlock(cluster.unlock_key)
            cluster.create_secret("after", b"1")
            wait_until(lambda: "after" in follower.text(), "the follower goes on")
        finally:
            follower.kill()
        names = [line for line in follower.text().splitlines() if not line.startswith("strongroom")]
        tries = [name for name in names if name.startswith("try-")]
        assert names == [*tries, "before", "after"]
        assert tries == [f"try-{n}" for n in range(number - len(tries) + 1, number + 1)]
        everything = shell.ok("events", "-q", "--filter", "type=secret").split()
        assert everything[-2:] == ["before", "after"]
