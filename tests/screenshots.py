"""Takes the manual's pictures of `strongroom ui` on a small cluster: `make screenshots`."""

import tempfile
from pathlib import Path
from typing import Final

from tests.harness.browser.opened_page import open_web_ui
from tests.harness.clusters.running import RunningCluster, running_cluster

PICTURES: Final = Path(__file__).parents[1] / "docs" / "images"
WIDTH: Final = 1280
HEIGHT: Final = 520
SECRETS: Final = ("api-key", "db-password", "mail-password", "session-key", "signing-key")


def populate_cluster(cluster: RunningCluster) -> None:
    """Deliver secrets to three nodes, and rotate `db-password`."""
    for name in SECRETS:
        cluster.create_secret(name, b"value")
    here = {"constraints": ["node.name!=n3"], "replicas": 2}
    cluster.create_service("web", 20001, "api-key", "db-password", "session-key", **here)
    cluster.create_service("mail", 20002, "mail-password", constraints=["node.name==n2"])
    cluster.create_service("billing", 20003, "signing-key", constraints=["node.name==n3"])
    cluster.rotate("db-password", b"second")


def main() -> None:
    """Write screenshots of a healthy cluster, and of its deliveries after an eviction."""
    PICTURES.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as directory,
        running_cluster(managers=3, engine="etcd", agents=3) as cluster,
    ):
        populate_cluster(cluster)
        with open_web_ui(cluster, Path(directory)) as (tab, origin):

            def save_screenshot(name: str, path: str, end: str) -> None:
                tab.open(f"{origin}{path}")
                tab.wait_for(f"location.href === {origin + path!r}")
                tab.wait_for("document.getElementById('live')?.textContent === 'live'")
                (PICTURES / f"ui-{name}.png").write_bytes(tab.take_screenshot(WIDTH, end, HEIGHT))

            save_screenshot("picture", "/picture?not_given=1", "#picture")
            cluster.ok("POST", "/v1/nodes/n3/evict", {"rotate": True})
            save_screenshot("secrets", "/deliveries", ".legend")


if __name__ == "__main__":
    main()
