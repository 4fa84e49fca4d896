"""What `strongroom status` reports as weak about the version of this manager's etcd."""

from collections.abc import Iterator

from strongroom.cluster.engine.etcd_version import (
    UPGRADE_PAGE,
    Minor,
    format_version,
    is_untested,
    may_read_stale,
    parse_version,
)


def version_findings(name: str, version: str, cluster_version: Minor | None) -> Iterator[str]:
    """Yield the weaknesses of the etcd that the manager `name` runs."""
    runs = f"{name} runs etcd {version}"
    if may_read_stale(version):
        yield f"{runs}, which can answer with old data after a pause; see {UPGRADE_PAGE}"
    if is_untested(version):
        yield f"{runs}, which is not tested with this release; see {UPGRADE_PAGE}"
    if cluster_version is not None and cluster_version < parse_version(version)[:2]:
        yield (
            f"{runs}, but the data stay at {format_version(cluster_version)} until every manager "
            f"runs the new version; see {UPGRADE_PAGE}"
        )
