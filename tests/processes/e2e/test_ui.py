"""Test `strongroom ui` in a real browser, on a real cluster."""

from pathlib import Path

from tests.harness.browser.chromium import Tab
from tests.harness.browser.opened_page import MAIN, open_web_ui
from tests.harness.clusters.running import RunningCluster, running_cluster

VIEWS = {
    "/": "What needs attention",
    "/picture": "new-secret",
    "/secrets": "in use",
    "/deliveries": "mounted",
    "/secrets/new-secret": "strongroom secret rotate new-secret FILE",
    "/nodes": "ready",
    "/nodes/n1": "strongroom node evict NAME",
    "/rollouts": "finished",
    "/services": "new-secret",
    "/services/web": "1 of 1 with files in place",
    "/cluster": "strongroom key rotate",
    "/audit": "secret.create",
    "/deliveries?at=2026-01-01T00:00": "The state at 2026-01-01 00:00",
}
"""Maps the path of each view to a text that the view must show."""


def check_rotation_animation(cluster: RunningCluster, tab: Tab, origin: str) -> None:
    """Check that /picture animates a rotation, unless the browser prefers reduced motion."""
    tab.open(f"{origin}/picture")
    tab.wait_for("document.getElementById('live')?.textContent === 'live'")
    tab.evaluate(
        "window.dots = 0; new MutationObserver(() => {"
        " window.dots += document.querySelectorAll('.dot').length;"
        "}).observe(document.querySelector('main'), {childList: true, subtree: true})"
    )
    cluster.rotate("new-secret", b"second")
    tab.wait_for("window.dots > 0")
    tab.wait_for("document.querySelector('.picture .version')?.textContent === 'v2'")
    tab.wait_for("document.querySelector('.dot') === null")
    tab.emulate_media("prefers-reduced-motion", "reduce")
    tab.evaluate("window.dots = 0")
    cluster.rotate("new-secret", b"third")
    tab.wait_for("document.querySelector('.picture .version')?.textContent === 'v3'")
    # A dot would appear in the next frame.
    tab.evaluate(
        "requestAnimationFrame(() => requestAnimationFrame(() => { window.drawn = true; }))"
    )
    tab.wait_for("window.drawn")
    assert tab.evaluate("window.dots") == 0


def test_ui_updates_live_survives_a_manager_crash_and_loads_nothing_external(
    tmp_path: Path,
) -> None:
    with running_cluster(agents=1) as cluster, open_web_ui(cluster, tmp_path) as (tab, origin):
        tab.wait_for("document.getElementById('live')?.textContent === 'live'")
        assert tab.evaluate("location.pathname") == "/"
        assert tab.evaluate("document.querySelectorAll('[data-copy] + button').length > 0")
        cluster.create_secret("new-secret", b"value")
        tab.wait_for("/Secrets\\s*1/.test(document.getElementById('numbers').textContent)")
        cluster.create_service("web", 20001, "new-secret")
        for path, shown in VIEWS.items():
            tab.open(f"{origin}{path}")
            tab.wait_for(
                f"location.href === {origin + path!r} && document.readyState === 'complete'"
            )
            if path != "/audit":  # which does not update itself
                tab.wait_for("document.getElementById('live')?.textContent === 'live'")
            assert shown in tab.evaluate(MAIN), path
            assert tab.find_accessibility_violations() == [], path
            assert tab.evaluate("document.documentElement.scrollWidth <= innerWidth"), path
        check_rotation_animation(cluster, tab, origin)
        tab.open(f"{origin}/")
        (manager,) = cluster.managers
        manager.kill()
        tab.wait_for(f"{MAIN}.includes('no manager answers')")
        manager.start()
        manager.unlock(cluster.unlock_key)
        tab.wait_for(f"{MAIN}.includes('What needs attention')")
        # The browser draws the icon of its own field for dates from a data: URL.
        own = (f"{origin}/", "data:")
        assert [url for url in tab.requested if not url.startswith(own)] == []
        assert tab.errors == []
