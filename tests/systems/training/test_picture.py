"""The web page's cluster diagram fits 3 managers, 6 nodes and 34 services on a projector."""

import itertools

from tests.harness.browser.opened_page import open_web_ui
from tests.harness.clusters.running import running_cluster, wait_until

NODES = [f"prod-eu-central-1-worker-{number:02}" for number in range(1, 7)]
TEAMS = ("analytics", "billing", "checkout", "identity", "search", "shipping")
PARTS = ("api-gateway", "event-ingest", "frontend", "report-worker", "scheduler", "webhooks")
SERVICES = [f"production-{a}-{b}" for a, b in itertools.product(TEAMS, PARTS)][:34]
FAILING = SERVICES[-1]  # the last by name
SHARED = "production-payment-provider-api-key"
TEXTS = """(() => {
  const found = [];
  const walk = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walk.nextNode()) {
    const within = walk.currentNode.parentElement;
    const range = document.createRange();
    range.selectNodeContents(walk.currentNode);
    const box = range.getBoundingClientRect();
    if (!walk.currentNode.data.trim() || !box.width || within.closest(".heading, .skip")) continue;
    const size = parseFloat(getComputedStyle(within).fontSize);
    found.push({ text: walk.currentNode.data.trim(), size, right: box.right, bottom: box.bottom });
  }
  return found;
})()"""


def populate_cluster(cluster):
    for name in NODES:
        cluster.add_agent(name=name)
    cluster.create_secret(SHARED, b"value")
    for team in TEAMS:
        cluster.create_secret(f"production-{team}-database-password", b"value")
    for number, name in enumerate(SERVICES):
        secrets = [f"production-{name.split('-')[1]}-database-password"]
        more = {"replicas": 2 if number % 4 else 1}
        if name == FAILING:
            more = {
                "constraints": [f"node.name=={NODES[-1]}"],
                "health": {"command": ["/bin/false"], "retries": 1},
            }
        shared = [SHARED] if "billing" in name else []
        cluster.create_service(name, 20_001 + number, *secrets, *shared, **more)


def list_texts(tab, selector):
    found = f"[...document.querySelectorAll({selector!r})]"
    return tab.evaluate(f"{found}.map((node) => node.textContent.trim())")


def wait_for_element(tab, selector):
    tab.wait_for(f"document.readyState === 'complete' && !!document.querySelector({selector!r})")


def test_cluster_diagram_is_complete_and_legible_on_a_projector(tmp_path):
    with running_cluster(managers=3, engine="etcd") as cluster:
        populate_cluster(cluster)
        with open_web_ui(cluster, tmp_path) as (tab, origin):
            tab.resize(1920, 1080)
            tab.open(f"{origin}/picture")
            wait_for_element(tab, ".service.fails")
            texts = tab.evaluate(TEXTS)
            assert [label for label in texts if label["size"] < 16] == []
            on_screen = [
                label for label in texts if label["right"] <= 1920 and label["bottom"] <= 1080
            ]
            assert {label["text"] for label in on_screen} >= {*NODES, *SERVICES}, [
                label for label in texts if label not in on_screen
            ]
            assert max(label["right"] for label in texts) > 1850
            assert max(label["bottom"] for label in texts) > 900
            assert list_texts(tab, ".node h2")[0] == NODES[-1]
            assert list_texts(tab, ".service strong")[0] == FAILING
            assert len(list_texts(tab, ".cables path")) == len(NODES)
            assert tab.find_accessibility_violations() == []

            tab.paste("[name=secret]", SHARED)
            tab.evaluate("document.querySelector('#picture form').requestSubmit()")
            wait_for_element(tab, ".service.has")
            holders = {name for name in SERVICES if "billing" in name}
            assert set(list_texts(tab, ".service.has strong")) == holders
            assert tab.find_accessibility_violations() == []

            tab.resize(390, 844)
            assert tab.evaluate("document.documentElement.scrollWidth <= innerWidth")
            tab.resize(1920, 1080)
            for manager in cluster.managers[1:]:
                manager.kill()
            wait_until(
                lambda: list_texts(tab, ".outage .what") == ["Majority lost"], "it is shown", 60
            )
            wait_until(
                lambda: "as they were at" in str(list_texts(tab, ".outage")), "reads end", 60
            )
            banner = next(
                label for label in tab.evaluate(TEXTS) if label["text"] == "Majority lost"
            )
            assert banner["size"] > 48
            assert banner["bottom"] < 200
            assert "ready" not in list_texts(tab, ".manager span")
            assert tab.find_accessibility_violations() == []
