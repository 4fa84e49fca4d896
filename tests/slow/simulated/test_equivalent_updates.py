"""A `service update` that changes only spelling or order does not replace the rollback target."""

from tests.harness.simulation.user import admin, cluster

__all__ = ["admin", "cluster"]  # fixtures

PINNED, PRIMARY = "--secret source=key,target=a,version=1", "--secret source=key,target=b"
NEW = "--secret source=new,target=db"
SAME = (
    ("--constraint-add 'node.name == n1'", "--constraint-add 'node.name == n1'"),
    ("--constraint node.name==n1", "--constraint node.name==n1 --constraint 'node.name ==n1'"),
    (
        "--constraint node.name!=a --constraint node.name!=b",
        "--constraint node.name!=b --constraint node.name!=a",
    ),
    ("--secret key --secret new", "--secret new --secret key"),
    (f"--secret key {PINNED}", f"{PINNED} --secret key"),
    ("--config one --config two", "--config two --config one"),
    ("--label a=1 --label b=2", "--label b=2 --label a=1"),
    ("--secret key", "--secret src=key,dst=/run/secrets/key,mode=440,version=primary"),
    ("--on-change-signal HUP --update-delay 1m", "--on-change-signal sighup --update-delay 60s"),
)


def test_service_rollback_skips_an_update_that_changed_nothing(cluster, admin):
    """An update that only respells or reorders flags does not count as a change."""
    for name in (
        "secret create new",
        "secret create key",
        "config create one",
        "config create two",
    ):
        admin.run_ok(name, b"new")
    lost = []
    for first, second in SAME:
        admin.run_ok("service update web --secret db")
        admin.run_ok(f"service update web {NEW} {first}")
        assert cluster.agents[0].read("web", "db") == b"new"
        admin.run_ok(f"service update web {NEW} {second}")
        admin.run_ok("service rollback web")
        if cluster.agents[0].read("web", "db") != b"one":
            lost.append(second)
    assert lost == []


def test_template_uses_the_first_listed_version_if_a_secret_is_attached_twice(cluster, admin):
    admin.run_ok("secret create key", b"first")
    admin.run_ok("config create site --template", b'{{ secret "key" }}')
    admin.run_ok(f"service update web --config site {PINNED} {PRIMARY}")
    admin.run_ok("secret rotate key", b"second")
    assert cluster.agents[0].read("web", "site") == b"first"
    admin.run_ok(f"service update web {PRIMARY} {PINNED}")
    assert cluster.agents[0].read("web", "site") == b"second"


def test_reordering_placement_preferences_updates_the_service(admin):
    zone, rack = "spread=node.labels.zone", "spread=node.labels.rack"
    admin.run_ok(f"service update web --placement-pref {zone} --placement-pref {rack}")
    admin.run_ok(f"service update web --placement-pref {rack} --placement-pref {zone}")
    assert admin.inspect("service", "web")["spec"]["placement_prefs"] == [rack, zone]


def test_constraint_added_twice_is_stored_once(admin):
    for build in (1, 2):
        admin.run_ok(f"service update web --constraint-add 'node.name == n1' --label build={build}")
    assert admin.inspect("service", "web")["spec"]["constraints"] == ["node.name==n1"]
