"""Today's programs take over the stopped clusters of earlier releases, with no release between."""

import pytest

from strongroom.agent.membership.identity import DataDirectory
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.clusters.running import wait_until
from tests.harness.documentation.printed_commands import run_commands
from tests.harness.release.comparison import PROSE_FIELDS, find_regressions
from tests.harness.release.everything import REKEYED_FIELDS, inspect_all_objects
from tests.harness.release.third_party import CredentialServer
from tests.harness.servers.etcd_cluster import build_etcd_params
from tests.processes.release.resuming import resume_cluster
from tests.vectors.saved_clusters import list_clusters, load_cluster
from tests.vectors.stores import assert_store_is_as_saved

IN_THE_GATE = {"0.1.0", "0.5.0"}
STORIES = [
    pytest.param(
        saved, id=saved.version, marks=[] if saved.version in IN_THE_GATE else [pytest.mark.long]
    )
    for saved in list_clusters("story_*")
]
FREE_FIELDS = REKEYED_FIELDS | PROSE_FIELDS | {"format", "waiting", ".status.engine.version"}
"""The fields that an upgrade may change. `waiting` is a sentence about the state of the nodes, and
SQLite's version is that of the Python."""
CERTIFICATE_FILES = {"tls.crt", "tls.key", "ca.crt"}


@pytest.mark.parametrize("etcd", build_etcd_params())
@pytest.mark.parametrize("saved", list_clusters(engine="etcd"), ids=str)
async def test_saved_etcd_store_still_decrypts(saved, etcd, tmp_path):
    await assert_store_is_as_saved(saved, tmp_path, etcd)


@pytest.mark.parametrize("saved", STORIES)
def test_manager_and_agent_go_straight_from_the_data_of_an_earlier_release(saved):
    with resume_cluster(saved) as site:
        admin, (manager,) = site.admin, site.cluster.managers
        assert admin.json("status")["format"] == NEWEST_FORMAT
        before = site.expected["output"]
        now = inspect_all_objects(site, [query for query in before if query != "audit archives"])
        assert list(find_regressions(before, now, FREE_FIELDS)) == []

        agent = site.start_agent()
        for service, files in site.expected["files"].items():
            for name, content in files.items():
                found = wait_until(lambda s=service, n=name: agent.read(s, n), f"{service}/{name}")
                assert name in CERTIFICATE_FILES or found.hex() == content, (service, name)

        admin.ok("secret", "rotate", "db-password", "-", "--timeout", "60s", stdin=b"upgraded")
        users = [name for name, files in site.expected["files"].items() if "db-password" in files]
        assert {agent.read(name, "db-password") for name in users} == {b"upgraded"}
        manager.kill()
        manager.start()
        manager.unlock(saved.unlock_key)
        admin.ok("secret", "rotate", "db-password", "-", "--timeout", "60s", stdin=b"restarted")
        assert agent.read("web", "db-password") == b"restarted"
        assert admin.json("audit", "verify", "--checkpoint", "audit.jsonl.checkpoint")["whole"]
        if "hooked" in site.expected["values"]:
            # An urgent rotation also ends the overlap that the earlier release began.
            admin.ok("secret", "rotate", "hooked", "--generate", "--overlap=0s", "--timeout=90s")
            accepted = CredentialServer(site.cluster.base).accepted()
            assert accepted == {agent.read("hooked", "hooked")}


def test_import_recognises_the_values_that_0_2_0_imported():
    with resume_cluster(load_cluster("story_v0_2_0")) as site:

        def import_values(content):
            words = ("secret", "import", "-", "--prefix", "app-", "--rotate")
            return {row["name"]: row["result"] for row in site.admin.json(*words, stdin=content)}

        results = import_values(b"DB_URL=postgres://db/app\nTOKEN=changed")
        assert results == {"app-db-url": "unchanged", "app-token": "unchanged"}
        results = import_values(b"DB_URL=postgres://db/app\nTOKEN=other")
        assert results == {"app-db-url": "unchanged", "app-token": "rotated"}
        assert import_values(b"TOKEN=other") == {"app-token": "unchanged"}


@pytest.mark.long
def test_ldap_settings_stored_by_0_4_0_survive_an_upgrade_and_a_restore():
    saved = load_cluster("sign_on_v0_4_0")
    with resume_cluster(saved) as site:
        before = site.expected["output"]["sign-on show"]
        assert before["directory"]["person_filter"] == "(!(uid=bob))"
        site.admin.ok("key", "rotate")  # writes every record again
        assert list(find_regressions(before, site.admin.json("sign-on", "show"))) == []

        site.restore("first.backup")
        site.admin.ok("backup", "rights", "admit", "sign-on")
        restored = site.admin.json("sign-on", "show")
        assert list(find_regressions(before["directory"], restored["directory"])) == []


@pytest.mark.long
def test_status_shows_what_an_agent_reported_to_an_earlier_release():
    """No agent runs, so the report can come only from the store."""
    with resume_cluster(load_cluster("invalid_certificate_v0_8_0")) as site:
        site.admin.ok("key", "rotate")  # writes every record again
        findings = site.admin.json("status")["findings"]
        assert "certificate_invalid" in [finding["code"] for finding in findings]


@pytest.mark.long
def test_changes_of_authorities_that_0_7_0_began_are_completed():
    with resume_cluster(load_cluster("root_rotation_v0_7_0")) as site:
        for command, before in site.expected["output"].items():
            assert list(find_regressions(before, site.admin.json(*command.split()))) == []
        load_identity = DataDirectory(site.cluster.base / "n1/data").fetch_identity
        old_roots = load_identity().bundle.roots
        agent = site.start_agent()
        site.admin.ok("ca", "rotate", "root", "--yes")
        wait_until(lambda: load_identity().bundle.roots != old_roots, "the node has the new root")
        site.admin.ok("service", "create", "red", "--certificate")
        assert agent.read("red", "tls.crt")


@pytest.mark.long
@pytest.mark.parametrize(
    "saved", [load_cluster("story_v0_3_0"), load_cluster("story_v0_9_0")], ids=str
)
def test_restrictions_and_image_signatures_in_an_old_backup_survive_a_restore(saved):
    with resume_cluster(saved) as site:
        admin, before = site.admin, site.expected["output"]
        printed = site.restore("format-3.backup")
        kinds = {right["kind"] for right in admin.json("backup", "rights", "ls")}
        assert kinds >= {"team", "recovery-key", "unlock-key", "signing-key", "signatures"}
        run_commands(admin, printed, without=("node admit",))
        for query in ("team ls", "image ls", "image policies", "operator signing-key ls"):
            assert list(find_regressions(before[query], admin.json(*query.split()))) == [], query
        assert admin.json("secret", "inspect", "confined")["confined_to"] == ["node.name==n1"]
        reserved = admin.json("node", "inspect", "reserved")["reserved_for"]
        assert reserved == ["team=blue", "team=green"]
