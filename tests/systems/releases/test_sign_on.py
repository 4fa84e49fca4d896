"""The LDAP settings that store format 4 added survive an upgrade and a restore."""

import shlex

from tests.harness.clusters.running import empty_cluster
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.release.comparison import find_regressions
from tests.harness.release.releases import NEW, V4, ReleaseCluster, ReleaseShell
from tests.harness.servers.directory import READER_PASSWORD, make_password, running_slapd

OF_FORMAT_4 = ("--full-schema", "--person-filter", "(!(uid=bob))", "--id-attribute", "uid")


def log_in(site, name):
    """Log in as an LDAP user with the CLI of release 0.4.0, and return the exit code."""
    (place,) = site.admin.json("sign-on", "show")["login"]
    words = ("operator", "login", "--manager", place, "--user", name)
    return (
        ReleaseShell(site.cluster.base / name, V4)
        .run(*words, stdin=make_password(name).encode())
        .code
    )


def test_ldap_person_filter_stored_by_0_4_0_survives_upgrade_and_restore(tmp_path):
    with running_slapd(tmp_path / "slapd") as server, empty_cluster() as cluster:
        people = server.add_person("dan"), server.add_person("bob")
        for group in ("strongroom-admins", "engineering"):
            server.add_group(group, *people)
        site = ReleaseCluster.initialise(cluster, V4, V4)
        admin, (manager,) = site.admin, cluster.managers
        (admin.home / "reader.password").write_text(READER_PASSWORD)
        (admin.home / "ca.pem").write_text(server.ca_file.read_text())
        typed = read_page_commands("sign-on#openldap")[0].replace(
            "ldaps://ldap.example.org", server.url
        )
        admin.ok(*shlex.split(typed)[1:], *OF_FORMAT_4)
        before = admin.json("sign-on", "show")
        assert before["directory"]["person_filter"] == "(!(uid=bob))"
        admin.ok("backup", "create", "format-4.backup")

        manager.stop()
        site.start(manager, NEW)
        admin.ok("upgrade", "finish")
        admin.ok("key", "rotate")  # writes every record again
        assert list(find_regressions(before, admin.json("sign-on", "show"))) == []
        assert log_in(site, "dan") == 0
        assert log_in(site, "bob") == 3

        manager.stop()
        restorer = ReleaseShell(cluster.base / "restorer", NEW)
        restorer.ok(
            "backup", "restore", str(admin.home / "format-4.backup"), "--engine", "sqlite",
            "--unlock-key-file", str(site.key_file),
            "--admin-socket", str(site.add_manager(NEW).admin_socket),
        )  # fmt: skip
        restorer.ok("backup", "rights", "admit", "sign-on")
        assert (
            list(
                find_regressions(before["directory"], restorer.json("sign-on", "show")["directory"])
            )
            == []
        )
