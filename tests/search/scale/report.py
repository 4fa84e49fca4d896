"""Writes the results of a scale run as `latest.json` and as a Markdown table."""

import json
import platform
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path

from tests.search.scale.churn import EVERYWHERE
from tests.search.scale.filling import format_secret_name
from tests.search.scale.findings import Findings, RotationTiming
from tests.search.scale.options import Options


def as_table(options: Options, findings: Findings) -> str:
    """Return the measurements in `findings` as a Markdown table."""
    title = (
        f"{options.agents} agents, {options.secrets} secrets, {options.services} services, "
        f"{options.engine}, {options.minutes:g} minutes, seed {options.seed}"
    )
    lines = ["", title, "", "| what | value |", "|---|--:|"]
    return "\n".join(
        [*lines, *(f"| {what} | {value} |" for what, value in _build_rows(findings)), ""]
    )


def save(options: Options, findings: Findings, directory: Path) -> Path:
    """Write the results as JSON, and return the file's path."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / "latest.json"
    report = {
        "replay": options.replay(),
        "python": platform.python_version(),
        "kernel": platform.release(),
        **asdict(findings),
    }
    path.write_text(json.dumps(report, indent=1) + "\n")
    return path


def _build_rows(findings: Findings) -> Iterator[tuple[str, str]]:
    for name, taken in findings.phases.items():
        yield name, ", ".join(f"{what} {value:.1f} s" for what, value in taken.items())
    everywhere = [
        rotation for rotation in findings.rotations if rotation.secret == format_secret_name(0)
    ]
    few = [rotation for rotation in findings.rotations if rotation.secret != format_secret_name(0)]
    yield from _build_rotation_rows("a service's secret", few)
    yield from _build_rotation_rows(f"the secret that is {EVERYWHERE}", everywhere)
    if findings.returns:
        slowest = max(batch.synced_s for batch in findings.returns)
        count = sum(batch.agents for batch in findings.returns)
        yield f"{count} agents that returned, the slowest batch", f"{slowest:.2f} s"
    samples = findings.samples
    if samples:
        middle, last = samples[len(samples) // 2], samples[-1]
        yield (
            "manager, RssAnon half way and at the end",
            _format_megabytes(middle.manager_kb, last.manager_kb),
        )
        yield (
            "simulator, RssAnon half way and at the end",
            _format_megabytes(middle.simulator_kb, last.simulator_kb),
        )
        yield "manager, most descriptors", str(max(sample.manager_fds for sample in samples))
        yield (
            "manager, longest wait for /healthz",
            f"{max(s.manager_response_s for s in samples):.2f} s",
        )
        yield "simulator, latest its loop was", f"{max(s.simulator_lag_s for s in samples):.2f} s"
        span_s = (last.at_s - samples[0].at_s) or 1.0
        used_s = last.manager_cpu_s - samples[0].manager_cpu_s
        yield "manager, CPU during the churn", f"{100 * used_s / span_s:.0f} %"
        yield (
            "load of the machine",
            f"{min(s.load for s in samples):.1f} to {max(s.load for s in samples):.1f}",
        )
    yield "changes", ", ".join(f"{n} {what}" for what, n in sorted(findings.changes.items()))
    yield "files judged at the end", str(findings.files_judged)


def _build_rotation_rows(
    what: str, rotations: Sequence[RotationTiming]
) -> Iterator[tuple[str, str]]:
    if not rotations:
        return
    acked = sorted(rotation.acked_s * 1_000 for rotation in rotations)
    p50, p99 = acked[len(acked) // 2], acked[min(len(acked) - 1, int(0.99 * len(acked)))]
    agents = max(rotation.agents for rotation in rotations)
    cpu = sorted(rotation.manager_cpu_s * 1_000 / max(rotation.agents, 1) for rotation in rotations)
    yield (
        f"rotation of {what}, last ack of up to {agents} agents (n = {len(acked)})",
        f"p50 {p50:.0f}, p99 {p99:.0f}, max {acked[-1]:.0f} ms",
    )
    yield f"rotation of {what}, manager's CPU an agent", f"{cpu[len(cpu) // 2]:.1f} ms"


def _format_megabytes(*sizes_kb: int) -> str:
    return ", ".join(f"{size / 1_000:.0f} MB" for size in sizes_kb)
