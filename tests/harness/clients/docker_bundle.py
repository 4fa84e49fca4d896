"""Starts a cluster and enrols an operator, for tests that use Docker's clients."""

from contextlib import contextmanager

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import running_cluster


@contextmanager
def start_cluster_with_operator():
    """Yield a cluster with one agent, and a new admin's command line."""
    with running_cluster(agents=1) as cluster:
        ada = CommandLine(cluster.base / "ada")
        for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):  # docker-py prefers them
            ada.env.pop(name, None)
        token = cluster.ok("POST", "/v1/operators", {"name": "ada", "role": "admin"})["token"]
        ada.ok("operator", "enrol", "--manager", cluster.managers[0].join, stdin=token.encode())
        yield cluster, ada
