"""The warnings of `strongroom status` about the version of this manager's etcd."""

from collections.abc import Iterator

from strongroom.cluster.control.rules.findings import about, weak
from strongroom.cluster.engine.etcd_version import (
    UPGRADE_PAGE,
    Minor,
    format_version,
    is_untested,
    may_read_stale,
    parse_version,
)
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code


def version_findings(name: str, version: str, cluster_version: Minor | None) -> Iterator[Finding]:
    """Yield warnings if a manager's etcd is buggy, untested, or only partly upgraded.

    `name` is the manager's name, and `version` is its etcd version. `cluster_version` is the
    version of etcd's data, which advances only when all managers have been upgraded.
    """

    def finding(code: Code, what: str) -> Finding:
        problem = f"{name} runs etcd {version}, {what}"
        return weak(code, problem, about("cluster"), step=f"see {UPGRADE_PAGE}")

    if may_read_stale(version):
        yield finding(Code.ETCD_STALE_READS, "which can answer with old data after a pause")
    if is_untested(version):
        yield finding(Code.ETCD_UNTESTED, "which is not tested with this release")
    if cluster_version is not None and cluster_version < parse_version(version)[:2]:
        yield finding(
            Code.ETCD_UPGRADE_UNFINISHED,
            f"but the data stay at {format_version(cluster_version)} until every manager runs the "
            "new version",
        )
