"""Takes the README's pictures of `strongroom ui` on a small cluster: `make screenshots`."""

import tempfile
from pathlib import Path
from typing import Final

from tests.harness.browser.opened_page import open_web_ui
from tests.harness.clusters.running import RunningCluster, running_cluster

PICTURES: Final = Path(__file__).parents[1] / "docs" / "images"
PAGES: Final = (("picture", "/picture", "#picture"), ("secrets", "/deliveries", ".legend"))
"""For each screenshot: its name, the URL path, and the last element to include."""
WIDTH: Final = 1280
HEIGHT: Final = 520
SECRETS: Final = ("api-key", "db-password", "mail-password", "session-key", "signing-key")


def populate_cluster(cluster: RunningCluster) -> None:
    """Deliver secrets to three nodes, rotate `db-password`, and evict node n3."""
    for name in SECRETS:
        cluster.create_secret(name, b"value")
    here = {"constraints": ["node.name!=n3"], "replicas": 2}
    cluster.create_service("web", 20001, "api-key", "db-password", "session-key", **here)
    cluster.create_service("mail", 20002, "mail-password", constraints=["node.name==n2"])
    cluster.create_service("billing", 20003, "signing-key", constraints=["node.name==n3"])
    cluster.rotate("db-password", b"second")
    cluster.ok("POST", "/v1/nodes/n3/evict", {"rotate": True})


def main() -> None:
    """Write a screenshot of each page in `PAGES`."""
    PICTURES.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as directory,
        running_cluster(managers=3, engine="etcd", agents=3) as cluster,
    ):
        populate_cluster(cluster)
        with open_web_ui(cluster, Path(directory)) as (tab, origin):
            for name, path, end in PAGES:
                tab.open(f"{origin}{path}")
                tab.wait_for(f"location.href === {origin + path!r}")
                tab.wait_for("document.getElementById('live')?.textContent === 'live'")
                (PICTURES / f"ui-{name}.png").write_bytes(tab.take_screenshot(WIDTH, end, HEIGHT))


if __name__ == "__main__":
    main()
