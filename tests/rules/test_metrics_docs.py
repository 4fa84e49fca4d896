"""The metrics in the code, their reference, the alert rules and the runbooks agree."""

import ast
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

import pytest
from prometheus_client.core import Metric

from strongroom.agent.counters import AgentState, Counters
from strongroom.agent.features.metrics import exposition
from strongroom.cluster.api.refused import Refused
from strongroom.cluster.features.doctor.manager.members import AUTHORITY_SOON_S, DAY_S
from strongroom.cluster.features.metrics import counters as metrics
from strongroom.cluster.features.metrics import gauges
from strongroom.cluster.protocol.admin import State
from tests.harness.documentation.pages import list_headings, read_section
from tests.rules.alert_rules import DocumentedMetric, expand_series, find_faults, parse_reference

_NAME = re.compile(r"\bstrongroom_[a-z_]+")
_TOTAL = {"counter": "_total"}


def _collect_metrics() -> Iterable[Metric]:
    """Yield the metrics in the Prometheus registries of a manager and an agent."""
    of_manager = metrics.Metrics()
    of_manager.request("api", "GET", "/", 200, 0.0)
    of_manager.refusing("api", Refused)
    of_manager.transaction("committed", 1, 0.0)
    of_manager.barrier("done", 0.0)
    yield from of_manager._registry.collect()
    standing = AgentState(
        in_session=True, since_applied_s=0.0, services=0, files=0, files_lapsed=0,
        lease_left_s=0.0, certificate_left_s=0.0, certificate_faults=0,
    )  # fmt: skip
    yield from exposition.AgentCollector(Counters(), standing).collect()


def _parse_gauges() -> Iterable[tuple[str, frozenset[str]]]:
    """Parse the module `gauges`, and yield the name and labels of each Prometheus gauge in it."""
    tree = ast.parse(Path(gauges.__file__).read_text())
    for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
        texts = [
            argument.value if isinstance(argument, ast.Constant) else None for argument in call.args
        ]
        if isinstance(call.func, ast.Name) and texts and isinstance(texts[0], str):
            if call.func.id == "_make_gauge":
                yield f"strongroom_{texts[0]}", frozenset()
            elif call.func.id == "Gauge":
                label = texts[3] if len(texts) > 3 else ""
                yield texts[0], frozenset(str(label).split(",") if label else [])


def _list_exported_metrics() -> dict[str, tuple[str, frozenset[str]]]:
    """Return the type and labels of every metric, by its exported name."""
    found = {name: ("gauge", labels) for name, labels in _parse_gauges()}
    for metric in _collect_metrics():
        if not metric.name.startswith("strongroom_"):
            continue
        labels = frozenset().union(*(sample.labels for sample in metric.samples)) - {"le"}
        found[metric.name + _TOTAL.get(metric.type, "")] = metric.type, labels
    return found


def _load_rules(root: Path) -> dict[str, str]:
    """Return the unindented YAML text of each alert rule, by the alert's name."""
    text = (root / "docs/how-to/alerts/strongroom.rules.yml").read_text()
    rules = {}
    for part in text.split("      - alert: ")[1:]:
        lines = ("- alert: " + part).splitlines()
        rule = "\n".join([lines[0], *(line.removeprefix("      ") for line in lines[1:])])
        rules[lines[0].removeprefix("- alert: ")] = rule.rstrip() + "\n"
    return rules


@pytest.fixture(scope="module")
def page(root: Path) -> str:
    """The text of the manual's section on metrics."""
    return read_section(root / "docs/how-to", "alerts/README#metrics")


def test_metrics_documentation_lists_every_metric_with_its_type_and_labels(page: str) -> None:
    code = _list_exported_metrics()
    documented = {
        name: (metric.kind, metric.labels)
        for name, metric in parse_reference(page).items()
        if name.startswith("strongroom_")
    }
    assert len(documented) > 40
    assert documented == code
    assert set(_NAME.findall(page)) == set(code)


def test_metrics_documentation_lists_every_reason_label_used_for_counting_refusals(page: str):
    table, _, _ = page.partition("| reason |")[2].partition("\n\n")
    named = {name for line in table.splitlines()[2:] for name in re.findall(r"`(\w+)`", line)}
    assert named == {reason.value for reason in Refused}


def test_alert_rules_use_documented_metrics_labels_and_types(root: Path, page: str) -> None:
    known, rules = expand_series(parse_reference(page)), _load_rules(root)
    assert len(rules) > 10
    wrong = {}
    for name, rule in rules.items():
        (expression,) = re.findall(r"^  expr: (.*)$", rule, re.MULTILINE)
        if found := find_faults(expression, known):
            wrong[name] = found
    assert wrong == {}


def test_every_non_serving_manager_state_has_an_alert_rule(root: Path) -> None:
    """Even an uninitialised manager alerts, because a monitored manager is expected to serve."""
    named = {
        state
        for rule in _load_rules(root).values()
        for states in re.findall(r'strongroom_manager_state{state=~?"([a-z|]+)"}', rule)
        for state in states.split("|")
        if states != State.SERVING
    }
    assert named == set(State) - {State.SERVING}


def test_ca_expiry_alert_has_the_same_threshold_as_the_doctor_command(root: Path) -> None:
    rule = _load_rules(root)["StrongroomAuthorityEnding"]
    (days,) = re.findall(r"< (\d+) \* 86400$", rule, re.MULTILINE)
    assert int(days) * DAY_S == AUTHORITY_SOON_S


KNOWN = {
    "up": DocumentedMetric("gauge", frozenset(), ""),
    "a_total": DocumentedMetric("counter", frozenset({"reason"}), "rate, body"),
    "b": DocumentedMetric("gauge", frozenset({"state"}), "down, ready"),
}


@pytest.mark.parametrize(
    ("expression", "fault"),
    [
        ('max(b{state="down"}) > 0 and on (instance) up{job="x"} == 1', ""),
        ('sum by (instance, reason) (rate(a_total{reason=~"rate|body"}[5m])) > 5', ""),
        ("c > 0", "there is no c"),
        ('b{state="up"} > 0', "b: state is never up"),
        ('b{reason="down"} > 0', "b has no label reason"),
        ('rate(a_total{reason=~"rate|no"}[5m]) > 5', "a_total: reason is never no"),
        ("sum by (state) (rate(a_total[5m])) > 5", "no metric here has the label state"),
        ("a_total > 5", "a_total is a counter"),
        ("rate(b[5m]) > 5", "b is a gauge"),
        ("rate(a_total) > 5", "a_total: a range and a rate belong together"),
        ("sum(a_total[5m]) > 5", "a_total: a range and a rate belong together"),
        ("maximum(b) > 5", "there is no maximum"),
        ("max(b > 5", "a parenthesis is missing"),
        ("5 > 4", "no metric"),
    ],
)
def test_mistake_in_alert_expression_is_detected(expression: str, fault: str) -> None:
    found = find_faults(expression, KNOWN)
    assert fault in found if fault else found == []


def test_each_alert_links_to_its_runbook_section(root: Path) -> None:
    page = "docs/how-to/alerts/README.md"
    rules = _load_rules(root)
    for name, rule in rules.items():
        assert re.findall(r"runbook: (\S+)$", rule, re.MULTILINE) == [f"{page}#{name.lower()}"]
    titles = {title for _, title, _ in list_headings((root / page).read_text())}
    assert {name.lower() for name in rules} <= titles


def test_documented_sed_command_gives_each_alert_a_runbook_url(root: Path) -> None:
    alerts = root / "docs/how-to/alerts"
    (command,) = re.findall(
        r"`sed -i ('.*') strongroom.rules.yml`", (alerts / "README.md").read_text()
    )
    argv = ["sed", command.strip("'"), str(alerts / "strongroom.rules.yml")]
    changed = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    page = "https://HOST/docs/how-to/alerts/README.md"
    linked = re.findall(rf"^ +runbook_url: {re.escape(page)}#(\w+)$", changed, re.MULTILINE)
    assert linked == [name.lower() for name in _load_rules(root)]
