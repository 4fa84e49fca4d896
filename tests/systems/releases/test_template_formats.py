"""Tests templates that use a filter which an older agent or manager does not support."""

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, V2, V3, ReleaseCluster

pytestmark = pytest.mark.needs_root


def test_template_filter_unknown_to_an_old_agent_fails_only_the_service_that_uses_it() -> None:
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        node, admin = site.add_agent(V2), site.admin
        admin.ok("secret", "create", "pw", "-", stdin=b"one")
        for escape in ("shell", "dotenv"):
            text = f'A={{{{ secret "pw" | {escape} }}}} # {escape}'.encode()
            admin.ok("config", "create", escape, "-", "--template", stdin=text)
        admin.ok(
            "service", "create", "app", "--secret", "pw", "--config", "source=shell,target=env"
        )
        admin.ok("service", "update", "app", "--config-add", "source=dotenv,target=env", "--detach")
        wait_until(lambda: admin.json("service", "ps", "app")[0]["error"], "the service fails")
        assert "upgrade the agent" in admin.json("service", "ps", "app")[0]["error"]
        assert node.read("app", "pw") == b"one"
        assert node.read("app", "env") == b"A='one' # shell"

        admin.ok("service", "create", "other", "--secret", "pw")
        assert node.read("other", "pw") == b"one"
        admin.ok("service", "rollback", "app")
        admin.ok("secret", "rotate", "pw", "-", stdin=b"two")
        assert node.read("app", "env") == b"A='two' # shell"


def test_template_that_extracts_a_json_field_needs_a_new_agent_but_not_a_new_manager() -> None:
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, V3, NEW)
        new, old, admin = site.add_agent(NEW), site.add_agent(V3, "n2"), site.admin
        site.restart(cluster.managers[0], NEW)

        def wait_for_error(text: str) -> None:
            wait_until(lambda: text in admin.json("service", "ps", "on-n2")[0]["error"], text)
            assert not (old.mount("on-n2") / "pw").exists()

        admin.ok("secret", "create", "pw", "-", stdin=b'{"a": "one"}')
        text = b'{{ secret "pw" | field "a" | base64 }}'
        admin.ok("config", "create", "env", "-", "--template", stdin=text)
        flags = ("--secret", "pw", "--config", "env", "--constraint")
        admin.ok("service", "create", "on-n1", *flags, "node.name==n1")
        admin.ok("service", "create", "on-n2", *flags, "node.name==n2", "--detach")
        assert new.read("on-n1", "env") == b"b25l"
        wait_for_error("cannot render env (base64, field); upgrade the agent")

        site.restart(cluster.managers[0], V3)
        admin.ok("secret", "rotate", "pw", "-", "--detach", stdin=b'{"a": "two"}')
        wait_until(lambda: new.read("on-n1", "env") == b"dHdv", "the new value is rendered")
        wait_for_error("cannot render env: line 1")
        admin.ok("service", "create", "other", "--secret", "pw", "--constraint", "node.name==n2")
        assert old.read("other", "pw") == b'{"a": "two"}'
