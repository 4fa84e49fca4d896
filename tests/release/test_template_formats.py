"""A template with a format that release 0.2.0 lacks, on an agent of that release."""

import pytest

from tests.release.releases import NEW, V2, Site
from tests.support.running import empty_cluster, wait_until

pytestmark = [pytest.mark.release, pytest.mark.needs_root]


def test_the_service_fails_alone_and_keeps_its_files() -> None:
    with empty_cluster() as cluster:
        site = Site.found(cluster, NEW, NEW)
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
        assert (node.read("app", "pw"), node.read("app", "env")) == (b"one", b"A='one' # shell")

        admin.ok("service", "create", "other", "--secret", "pw")
        assert node.read("other", "pw") == b"one"
        admin.ok("service", "rollback", "app")
        admin.ok("secret", "rotate", "pw", "-", stdin=b"two")
        assert node.read("app", "env") == b"A='two' # shell"
