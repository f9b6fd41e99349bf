"""Dashboards and alerts ask only for what a running Ottla exports, and every alert fires when it should."""

import json
import re
import subprocess

import pytest
import yaml

from harness import chart, tools
from harness.ports import running, wait_for
from harness.prometheus import CLUSTER, Broker, Load, Prometheus, Worker, exported, rules, three_brokers

# These tests run in one process, so that they share the brokers and Prometheus.
shares_servers = pytest.mark.xdist_group("monitoring")

DASHBOARDS = sorted((chart.CHART / "files" / "dashboards").glob("*.json"))
WORKER_PAGES = {"reference/metrics.md": "## Connect workers"}
RUNBOOKS = tools.ROOT / "docs" / "runbooks"
ALERTS = chart.CHART / "files" / "alerts.yaml"


def rules_of(groups):
    return [rule for group in groups for rule in group["rules"]]


RULES = rules_of(rules()["groups"])
METRIC = re.compile(r"\b(?:ottla|kafka)_[a-z0-9_]+\b")
LABELS = {"ottla_cluster"}
METRICS_PAGE = (tools.ROOT / "docs" / "reference" / "metrics.md").read_text()
# These brokers are not secured. test_security.py checks the list against one that is.
SECURITY_METRICS = set(METRIC.findall(METRICS_PAGE.split("\n## Secured nodes\n")[1].split("\n## ")[0]))
# They have samples only during a problem. The client suite `health` checks them against the alerts.
PROBLEMS = {"ottla_problem_age_seconds", "ottla_problem_severity"}
# Panels of what a healthy broker has none of, and of what a worker whose target is not there has not done: their queries
# return nothing here.
SILENT = {"Partitions answered with an error", "Age of what is delivered", "SQL watermark age", "Faults", "Warnings", "Notices"}
# These brokers have no link. test_chart_links.py checks the panels' metrics against one that has.
SILENT |= {"Link lag in records", "Link lag in time", "Link throughput", "Mirrored partitions"}


def panels():
    for file in DASHBOARDS:
        for panel in json.loads(file.read_text())["panels"]:
            for target in panel["targets"]:
                yield pytest.param(panel["title"], target["expr"], id=f"{file.stem}-{panel['title']}-{target['refId']}")


def metrics_of(expression):
    return set(METRIC.findall(re.sub(r'"[^"]*"', '""', expression))) - LABELS


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    brokers = three_brokers(tmp_path_factory.mktemp("brokers"))
    try:
        for broker in brokers:
            broker.spawn()
        wait_for("brokers that are ready", lambda: all(broker.ready() for broker in brokers))
        with running(Load(brokers[0])):
            yield brokers
    finally:
        for broker in brokers:
            broker.process.terminate()
        for broker in brokers:
            broker.process.wait(60)


@pytest.fixture(scope="module")
def worker(brokers, tmp_path_factory):
    with running(Worker(tmp_path_factory.mktemp("worker"), brokers[0])) as worker:
        yield worker


@pytest.fixture(scope="module")
def known(brokers, worker):
    """Names of the metrics that brokers and worker export, and `up`."""
    return lambda: set().union(*[exported(broker.metrics) for broker in brokers], exported(worker.metrics))


@pytest.fixture(scope="module")
def prometheus(brokers, worker, tmp_path_factory):
    jobs = {"ottla": [broker.metrics for broker in brokers], "ottla-connect": [worker.metrics]}
    with running(Prometheus(tmp_path_factory.mktemp("prometheus"), jobs)) as prometheus:
        yield prometheus


def as_grafana_sends(expression):
    values = {"$cluster": CLUSTER, "$topic": "payments", "$__rate_interval": "1m"}
    for variable, value in values.items():
        expression = expression.replace(variable, value)
    assert "$" not in expression, "a variable that no dashboard has"
    return expression


@shares_servers
@pytest.mark.parametrize("title, expression", list(panels()))
def test_panel(prometheus, known, title, expression):
    unknown = metrics_of(expression) - known()
    assert not unknown or title in SILENT
    # A scrape that times out hides its target's series until the next one.
    wait_for(title, lambda: prometheus.query(as_grafana_sends(expression)) or title in SILENT)


@shares_servers
@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule["alert"])
def test_alert_asks_for_what_there_is(prometheus, known, rule):
    assert not metrics_of(rule["expr"]) - known() - SECURITY_METRICS - PROBLEMS
    prometheus.query(rule["expr"])


@shares_servers
def test_a_healthy_cluster_raises_no_alert(prometheus):
    def with_all_pods() -> list[dict[str, str]] | None:
        """A pod is missing for a moment when its scrape times out."""
        rules = rules_of(prometheus.get("rules")["groups"])
        states = [rule["state"] for rule in rules if rule["name"] == "OttlaPodsMissing"]
        return rules if states == ["inactive"] * 4 else None

    rules = wait_for("four inactive rules OttlaPodsMissing", with_all_pods)
    assert {rule["name"] for rule in rules} == {rule["alert"] for rule in RULES}
    assert [rule["name"] for rule in rules if rule["health"] not in {"ok", "unknown"}] == []
    # A trend over the first few seconds may be pending.
    assert [rule["name"] for rule in rules if rule["state"] == "firing"] == []


@shares_servers
def test_variables_of_dashboards_find_something(prometheus):
    for file in DASHBOARDS:
        for variable in json.loads(file.read_text())["templating"]["list"]:
            if variable["type"] != "query":
                continue
            selector, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]["query"]).groups()
            found = prometheus.get(f"label/{label}/values", **{"match[]": as_grafana_sends(selector)})
            assert found


def test_alerts_fire_when_they_should(tmp_path):
    script = (tools.HERE / "alerts.test.yaml").read_text()
    tested = [check for case in yaml.safe_load(script)["tests"] for check in case["alert_rule_test"]]
    for rule in RULES:
        mine = [check["exp_alerts"] for check in tested if check["alertname"] == rule["alert"]]
        assert [] in mine and any(mine), f"{rule['alert']}: one case in which it fires, and one in which it does not"
    rendered, file = tmp_path / "rules.yaml", tmp_path / "alerts.test.yaml"
    rendered.write_text(yaml.safe_dump(rules()))
    file.write_text(script.replace("@ALERTS@", str(rendered)))
    promtool = tools.prometheus() / "promtool"
    for arguments in (["check", "rules", ALERTS], ["check", "rules", rendered], ["test", "rules", file]):
        done = subprocess.run([promtool, *arguments], capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_has_a_runbook_and_each_runbook_an_alert():
    for rule in RULES:
        assert rule["annotations"]["runbook_url"] == f"docs/runbooks/{rule['alert']}.md"
        text = (RUNBOOKS / f"{rule['alert']}.md").read_text()
        assert text.startswith(f"# {rule['alert']}\n")
        assert [title for title in ("## Means", "## Look", "## Do") if title not in text] == []
    assert {page.stem for page in RUNBOOKS.glob("*.md")} == {rule["alert"] for rule in RULES} | {"README"}


def test_pages_speak_of_metrics_that_exist():
    """docs/reference/metrics.md is held against the endpoint by tests/telemetry.rs, its section on workers here."""
    pages = ("reference/metrics.md", *WORKER_PAGES)
    known = {name for page in pages for name in METRIC.findall((tools.ROOT / "docs" / page).read_text())}
    for page in [*RUNBOOKS.glob("*.md"), tools.ROOT / "docs" / "reference" / "replication.md"]:
        named = set(re.findall(r"`((?:ottla|kafka)_[a-z0-9_]+)", page.read_text())) - LABELS
        assert not named - known, page.name


@shares_servers
def test_a_workers_metrics_are_as_documented(prometheus, worker):
    sections = [(tools.ROOT / "docs" / page).read_text().split(title)[1].split("\n## ")[0] for page, title in WORKER_PAGES.items()]
    told = set(METRIC.findall("\n".join(sections)))
    assert told == exported(worker.metrics) | PROBLEMS


@shares_servers
def test_the_metrics_of_tiered_storage_are_as_documented(prometheus: Prometheus, brokers: list[Broker]) -> None:
    section = METRICS_PAGE.split("\n## Tiered storage\n")[1].split("\n## ")[0]
    assert {name for name in exported(brokers[0].metrics) if "_remote_" in name} == set(METRIC.findall(section))


def test_dashboards_are_what_grafana_expects():
    uids = set()
    for file in DASHBOARDS:
        board = json.loads(file.read_text())
        assert board["uid"] not in uids
        uids.add(board["uid"])
        names = {variable["name"] for variable in board["templating"]["list"]}
        taken = set()
        for panel in board["panels"]:
            assert panel["datasource"]["uid"] == "${datasource}" and "datasource" in names
            place = panel["gridPos"]
            cells = {(x, place["y"]) for x in range(place["x"], place["x"] + place["w"])}
            assert place["x"] + place["w"] <= 24 and not cells & taken, "panels overlap"
            taken |= cells
            used = set(re.findall(r"\$(\w+)", " ".join(target["expr"] for target in panel["targets"])))
            assert used - {"__rate_interval"} <= names


def test_rules_in_kubernetes_are_the_same():
    def rendered(**more):
        objects = chart.render({"monitoring": {"rules": {"enabled": True} | more}})
        return rules_of(objects["PrometheusRule", "ottla"]["spec"]["groups"])

    outside = rules_of(yaml.safe_load(ALERTS.read_text())["groups"])
    assert [rule["expr"] for rule in rendered()][: len(outside)] == [rule["expr"] for rule in outside]
    first, page = rendered(runbookBase="https://wiki.example.com/")[0], f"{outside[0]['alert']}.md"
    assert first["annotations"]["runbook_url"] == f"https://wiki.example.com/{page}"
    assert "{{ $labels.instance }}" in first["annotations"]["summary"]
    annotations = rendered()[0]["annotations"]
    assert annotations["runbook"] == f"docs/runbooks/{page}" and "runbook_url" not in annotations, "a link that leads nowhere"


def test_as_many_pods_are_missed_as_there_should_be():
    values = {"replicas": 5, "controllers": {"separate": True}, "monitoring": {"rules": {"enabled": True}}}
    rule, _ = [r for r in rules_of(chart.render(values)["PrometheusRule", "ottla"]["spec"]["groups"]) if r["alert"] == "OttlaPodsMissing"]
    assert rule["expr"].endswith(" < 8")


def test_dashboards_in_kubernetes_are_the_same():
    objects = chart.render()
    for file in DASHBOARDS:
        found = objects["ConfigMap", f"ottla-dashboard-{file.stem}"]
        assert json.loads(found["data"][f"ottla-{file.name}"]) == json.loads(file.read_text())
        assert found["metadata"]["labels"]["grafana_dashboard"] == "1"
