"""The chart's `security` value: what it renders, and its pods and jobs against each other."""

import base64
import json
import re
import subprocess

import pytest

from harness import FULL, chart, tools
from harness.cluster import ADDRESS, DOMAIN, Cluster, Hosts, Load
from harness.pod import Pod, config_maps, isolated, node

FULL_PROFILE = pytest.mark.skipif(not FULL, reason="takes long")
needs_root = pytest.mark.skipif(not isolated(), reason="a container of its own needs root")

SHOP_ACLS = [
    {"topic": "payments", "operations": ["Read", "Write", "Create"]},
    {"topic": "flagged", "operations": ["Read", "Create"]},
    {"group": "*", "operations": ["Read"]},
]
SECURITY = {"enabled": True, "users": {"shop": {"acls": SHOP_ACLS}}}
SINK = {"connector.class": "WebhookSinkConnector", "topics": "payments", "http.url": "http://127.0.0.1:1/"}
RULE = {
    "connector.class": "SqlConnector",
    "topics": "payments",
    "sql": "INSERT INTO flagged\nSELECT amount FROM payments WHERE amount > 100",
    "errors.tolerance": "all",
}


def secret_data(objects):
    return {name: found for (kind, name), found in objects.items() if kind == "Secret"}


def secrets(objects):
    entries = ((name, found["data"]) for name, found in secret_data(objects).items())
    return {(name, key): base64.b64decode(text).decode() for name, data in entries for key, text in data.items()}


def installed(objects, stage, **more):
    """What the API server would tell the chart of a release with these objects."""
    kept = {
        name: {"data": found["data"], "issued": found["metadata"].get("annotations", {}).get("checksum/issued", "")}
        for name, found in secret_data(objects).items()
    }
    return chart.installed(3) | {"security": stage, "secrets": kept} | more


def access_job(objects):
    (name,) = [name for kind, name in objects if kind == "Job" and name.startswith("ottla-access-")]
    return name


def login(objects, folder, user="shop"):
    texts = secrets(objects)
    (folder / "ca.crt").write_text(texts["ottla-tls", "ca.crt"])
    return {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(folder / "ca.crt"),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": user,
        "sasl.password": texts[f"ottla-user-{user}", "password"],
    }


def kcat_options(settings):
    return [word for key, value in settings.items() for word in ("-X", f"{key}={value}")]


def test_an_upgrade_keeps_secrets_and_reissues_a_certificate_for_new_hosts(tmp_path):
    first = chart.render({"security": SECURITY})
    release = installed(first, "installed")
    assert secrets(chart.render_upgrade(tmp_path, release, {"security": SECURITY})) == secrets(first)

    external = {"enabled": True, "host": "kafka-{index}.example.com", "sourceRanges": ["10.0.0.0/8"]}
    second = secrets(chart.render_upgrade(tmp_path, release, {"security": SECURITY, "externalAccess": external}))
    changed = {key for key, text in second.items() if text != secrets(first)[key]}
    assert changed == {("ottla-tls", "tls.crt"), ("ottla-tls", "tls.key")}
    (tmp_path / "ca.crt").write_text(second["ottla-tls", "ca.crt"])
    for host in ("kafka-2.example.com", f"ottla.{DOMAIN}", f"ottla-1.ottla-headless.{DOMAIN}"):
        command = ["openssl", "verify", "-CAfile", tmp_path / "ca.crt", "-verify_hostname", host]
        subprocess.run(command, input=second["ottla-tls", "tls.crt"], text=True, check=True)


def test_with_cert_manager_and_own_passwords_nothing_is_generated():
    users = {"shop": {"passwordSecret": {"name": "mine", "key": "shop"}}}
    tls = {"issuerRef": {"name": "ca", "kind": "ClusterIssuer"}, "extraHosts": ["10.1.2.3"]}
    values = {"security": {"enabled": True, "existingSecret": "mine", "users": users, "tls": tls}}
    objects = chart.render(values)
    assert objects == chart.render(values) and not secret_data(objects)
    certificate = objects["Certificate", "ottla-tls"]["spec"]
    assert (certificate["issuerRef"], certificate["ipAddresses"]) == (tls["issuerRef"], ["10.1.2.3"])
    assert {"name": "tls", "secret": {"secretName": certificate["secretName"]}} in (
        chart.pod_template(objects, "ottla")["spec"]["volumes"]
    )


def test_no_password_is_in_a_config_map_or_a_pod_spec():
    objects = chart.render({"security": SECURITY, "connect": {"enabled": True, "mode": "distributed"}})
    public = json.dumps([found for (kind, _), found in objects.items() if kind != "Secret"])
    passwords = [text for (_, key), text in secrets(objects).items() if "password" in key]
    assert len(passwords) == 5 and not any(password in public for password in passwords)


@pytest.mark.parametrize(
    ("stage", "security", "expected"),
    [
        ("off", {"enabled": True}, 'the release is at "off"'),
        ("prepare", {"enabled": True, "migration": "done"}, 'the release is at "prepare"'),
        ("done", {"enabled": True}, 'the release is at "done"'),
        ("installed", {}, "cannot be turned off"),
        ("installed", {"enabled": True}, "security.users.shop: the user would keep its access"),
    ],
)
def test_an_upgrade_that_would_split_the_cluster_or_leave_a_user_is_refused(tmp_path, stage, security, expected):
    release = installed({}, stage, users={"admin": {}, "former": {"deleted": True}, "shop": {}})
    with pytest.raises(chart.Refused, match=expected):
        chart.render_upgrade(tmp_path, release, {"security": security})


def test_a_migration_names_the_listeners_of_the_release(tmp_path):
    external = {"enabled": True, "host": "kafka-{index}.example.com", "sourceRanges": ["10.0.0.0/8"]}
    values = {"security": {"enabled": True, "migration": "switch"}, "externalAccess": external}
    settings = chart.properties(chart.render_upgrade(tmp_path, installed({}, "prepare"), values))
    mapped = [entry.split(":")[0] for entry in settings["listener.security.protocol.map"].split(",")]
    assert settings["ottla.security.migration.listeners"].split(",") == mapped


class Pods:
    """Starts pods on hosts of their own, and ends them."""

    def __init__(self, hosts, folder, first_address):
        self.hosts, self.folder, self.first_address, self.all = hosts, folder, first_address, []

    def add(self, objects, name):
        host, address = f"pod-{len(self.all)}", ADDRESS.format(self.first_address + len(self.all))
        options = {"config_maps": config_maps(objects), "secrets": secrets(objects), "address": address}
        template = chart.pod_template(objects, name)
        self.all.append(Pod(host, template, self.folder / host, network=self.hosts.add(host, address), **options))
        return self.all[-1]

    def run(self, objects, name):
        pod = self.add(objects, name)
        assert pod.run() == 0, pod.tail()
        return pod.tail()

    def close(self):
        for pod in self.all:
            pod.kill()


@needs_root
@pytest.mark.parametrize(
    ("listener", "http_users"), [("shared", "file"), pytest.param("dedicated", "scram", marks=FULL_PROFILE)]
)
def test_a_secured_release_admits_its_users_jobs_and_workers_only(tmp_path, listener, http_users):
    tmp_path.chmod(0o755)
    connect = {"enabled": True, "mode": "distributed", "connectors": {"alerts": SINK, "rule": RULE}}
    values = {"replicas": 1, "config": {"group.initial.rebalance.delay.ms": 0}, "interBroker": {"listener": listener}}
    security = SECURITY | {"httpUsers": http_users}
    objects = chart.render(values | {"security": security, "connect": connect})
    # As `kubectl create secret --from-file` stores them.
    for key, ending in (("admin-password", "\r\n"), ("connect-password", "\n")):
        saved = secrets(objects)["ottla-passwords", key] + ending
        objects["Secret", "ottla-passwords"]["data"][key] = base64.b64encode(saved.encode()).decode()
    names = dict.fromkeys(["ottla", "ottla-headless", "ottla-0.ottla-headless"], 1) | {"ottla-connect-distributed": 3}
    hosts = Hosts(tmp_path, {f"{name}.{DOMAIN}": ADDRESS.format(host) for name, host in names.items()})
    network = hosts.add("broker", ADDRESS.format(1))
    broker = node(objects, tmp_path / "broker", network=network, secrets=secrets(objects))
    pods = Pods(hosts, tmp_path, first_address=2)
    bootstrap, shop = f"ottla.{DOMAIN}:9092", kcat_options(login(objects, tmp_path))
    try:
        broker.start()
        assert "Users: 3 set" in pods.run(objects, access_job(objects))
        worker = pods.add(objects, "ottla-connect")
        worker.start()
        hosts.kcat(bootstrap, *shop, "-P", "-t", "payments", data="one\n")
        assert hosts.kcat(bootstrap, *shop, "-C", "-t", "payments", "-e", "-q") == "one\n"
        with pytest.raises(AssertionError, match="authorization failed"):
            hosts.kcat(bootstrap, *shop, "-P", "-t", "salaries", data="two\n")
        with pytest.raises(AssertionError, match="Failed to acquire metadata"):
            hosts.kcat(bootstrap, "-L", "-m", "1")

        page = (tools.ROOT / "docs" / "reference" / "metrics.md").read_text()
        documented = set(
            re.findall(r"`((?:ottla|kafka)_\w+)`", page.split("\n## Secured nodes\n")[1].split("\n## ")[0])
        )
        unused = {"ottla_plaintext_connections", "ottla_oauth_key_fetches_total", "ottla_http_refused_total"}
        unused.add("ottla_tls_crl_next_update_timestamp_seconds")
        assert documented - set(re.findall(r"# TYPE (\w+)", broker.get("/metrics")[1])) == unused

        worker.wait()
        assert "Applied alerts." in pods.run(objects, "ottla-connectors")
        assert worker.get("/connectors", "rest", scheme="https")[0] == 401
        assert "Produced and consumed" in pods.run(objects, "ottla-test")
        hosts.kcat(bootstrap, *shop, "-P", "-t", "payments", data='{"amount": 499}\n')
        first = ["-C", "-t", "flagged", "-c", "1", "-q", "-X", "allow.auto.create.topics=true"]
        assert json.loads(hosts.kcat(bootstrap, *shop, *first))["amount"] == 499

        release = installed(objects, "installed", users={"shop": {}}) | {"voters": "", "address": ""}
        security |= {"users": {"shop": {"deleted": True}}}
        without = chart.render_upgrade(tmp_path, release, values | {"security": security, "connect": connect})
        assert "1 deleted. ACLs: 0 created, 6 deleted" in pods.run(without, access_job(without))
        with pytest.raises(AssertionError, match="Authentication failed"):
            hosts.kcat(bootstrap, *shop, "-L", "-m", "15")
        logs = "".join(pod.log.read_text() for pod in [broker, *pods.all])
        assert not any(text.strip() in logs for (_, key), text in secrets(objects).items() if "password" in key)
    finally:
        pods.close()
        broker.kill()
        hosts.close()


def assert_undisturbed(seen):
    assert seen["errors"] == [] and seen["missing"] == [] and seen["stored_as_acknowledged"], seen
    assert seen["acknowledged"] == seen["sent"]


@needs_root
@FULL_PROFILE
@pytest.mark.parametrize("separate", [False, True], ids=["combined", "separate"])
def test_a_plaintext_release_is_secured_by_rolling_upgrades(tmp_path, separate):
    tmp_path.chmod(0o755)
    values = {"controllers": {"separate": separate}, "shutdown": {"sleepSeconds": 0}}
    objects = chart.render(values)
    cluster = Cluster(objects, tmp_path)
    cluster.ready_seconds = 0
    cluster.hosts.names[f"ottla.{DOMAIN}"] = ADDRESS.format(1)
    pods, loads = Pods(cluster.hosts, tmp_path, first_address=10), []

    def upgrade(objects, before, stage):
        release = installed(objects, before, serviceAcls=False) | {"voters": "", "sets": {}}
        objects = chart.render_upgrade(tmp_path, release, values | {"security": SECURITY | {"migration": stage}})
        for pod in cluster.controllers + cluster.pods:
            pod.secrets = secrets(objects)
        cluster.roll(cluster.controllers + cluster.pods, objects)
        pods.run(objects, access_job(objects))
        return objects

    try:
        cluster.start()
        cluster.kcat("-L", "-t", "payments")
        cluster.kcat("-L", "-t", "refunds")
        loads.append(Load(cluster.hosts, cluster.bootstrap, "refunds"))
        objects = upgrade(objects, "off", "prepare")
        loads.append(Load(cluster.hosts, cluster.bootstrap, "payments", login(objects, tmp_path)))
        objects = upgrade(objects, "prepare", "switch")
        assert_undisturbed(loads[0].finish())
        objects = upgrade(objects, "switch", "done")
        assert_undisturbed(loads[1].finish())
        with pytest.raises(AssertionError, match="Failed to acquire metadata"):
            cluster.kcat("-L", "-m", "1")
    finally:
        for load in loads:
            load.close()
        pods.close()
        cluster.close()


def test_generated_secrets_are_kept_until_their_user_is_deleted(tmp_path):
    first = chart.render({"security": SECURITY, "connect": {"enabled": True, "mode": "distributed"}})
    assert all(s["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep" for s in secret_data(first).values())
    release = installed(first, "installed", users={"shop": {}, "ottla-connect": {"acls": []}})
    second = chart.render_upgrade(tmp_path, release, {"security": SECURITY | {"users": {"shop": {"deleted": True}}}})
    emptied = second["Secret", "ottla-user-shop"]
    assert emptied["data"] == {} and "annotations" not in emptied["metadata"]
    users = json.loads(second["ConfigMap", "ottla-access"]["data"]["users.json"])["users"]
    assert users["shop"] == users["ottla-connect"] == {"deleted": True}


@pytest.mark.parametrize("given", [{}, {"connectAcls": None}])
def test_workers_have_the_acls_of_sql_rules(given):
    objects = chart.render({"security": SECURITY | given, "connect": {"enabled": True, "mode": "distributed"}})
    acls = json.loads(objects["ConfigMap", "ottla-access"]["data"]["users.json"])["users"]["ottla-connect"]["acls"]
    assert {"transactionalId": "connect-", "prefixed": True, "operations": ["Write"]} in acls
    assert {"topic": "connect-", "prefixed": True, "operations": ["Delete", "Alter"]} in acls
    for of_replays in ("ottla-read-", "ottla-replay-"):
        assert {"group": of_replays, "prefixed": True, "operations": ["Read"]} in acls


@pytest.mark.parametrize(
    ("before", "given", "expected"),
    [
        (None, {}, True),
        (None, {"existingSecret": "mine"}, False),
        (False, {}, False),
        (False, {"existingSecret": "mine"}, False),
        (True, {"existingSecret": "mine"}, True),
        (False, {"serviceAcls": True}, True),
        (True, {}, True),
        (True, {"serviceAcls": False}, False),
    ],
)
def test_service_acls_are_on_for_new_releases_and_kept_by_upgrades(tmp_path, before, given, expected):
    acls = [{kind: "shop", "operations": ["Read"]} for kind in ("connector", "subject", "secret")]
    acls += [{"storage": "s3://shop/", "operations": ["Write"]}, {"model": "sagemaker://shop", "operations": ["Read"]}]
    security = {"enabled": True, "users": {"shop": {"acls": acls}}} | given
    values = {"security": security, "connect": {"enabled": True, "mode": "distributed"}, "registry": {"enabled": True}}
    installed = chart.installed(3) | {"security": "installed", "serviceAcls": before}
    objects = chart.render(values) if before is None else chart.render_upgrade(tmp_path, installed, values)
    assert str(config_maps(objects)).count("ottla.rest.acls.enable=true") == 2 * expected
    access = objects["ConfigMap", "ottla-access"]["data"]
    users = json.loads(access["users.json"])["users"]
    assert ("service-acls" in access) == expected
    assert ({"cluster": True, "operations": ["Describe"]} in users["ottla-connect"]["acls"]) == expected
    assert users["shop"]["acls"] == acls


def test_a_volume_is_marked_as_secured_only_while_it_needs_a_login(tmp_path):
    def marker_after(step):
        objects = chart.render({"security": {"enabled": True, "migration": step}})
        chart.configured(chart.pod_template(objects, "ottla"), data=tmp_path)
        if hook := chart.container(objects)["lifecycle"].get("postStart"):
            subprocess.check_call([word.replace("/var/lib/ottla", str(tmp_path)) for word in hook["exec"]["command"]])
        return "".join(file.read_text().strip() for file in tmp_path.glob("secured"))

    (tmp_path / "meta.properties").touch()
    steps = ["prepare", "switch", "done", "switch", "prepare", ""]
    assert [marker_after(step) for step in steps] == ["", "", "done", "", "", "installed"]


def test_a_node_that_cannot_mark_its_volume_starts_with_a_warning(tmp_path):
    (tmp_path / "meta.properties").touch()
    (tmp_path / "secured").symlink_to("/dev/full")
    (log := tmp_path / "log").touch()
    hook = chart.container(chart.render({"security": {"enabled": True}}))["lifecycle"]["postStart"]["exec"]["command"]
    subprocess.check_call(
        [word.replace("/var/lib/ottla", str(tmp_path)).replace("/proc/1/fd/2", str(log)) for word in hook]
    )
    assert "WARNING: the volume could not be marked as secured" in log.read_text()


def test_service_acls_are_never_off_in_silence(tmp_path):
    values = {"security": SECURITY}
    only_secrets = {"voters": "", "secrets": installed(chart.render(values), "installed")["secrets"]}
    for objects in (chart.render(values, "--is-upgrade"), chart.render_upgrade(tmp_path, only_secrets, values)):
        assert "service-acls" in objects["ConfigMap", "ottla-access"]["data"]
    for key, value in (("existingSecret", "mine"), ("migration", "done")):
        assert "WARNING: ACLs do not apply" in chart.notes({"security": SECURITY | {key: value}})


@pytest.mark.parametrize(("before", "given"), [(False, None), (False, False), (True, None)])
def test_service_acls_that_stay_off_unasked_are_recorded_and_warned_of(tmp_path, before, given):
    values = {"security": SECURITY | {"serviceAcls": given}}
    copy = chart.beside(tmp_path, installed({}, "installed", serviceAcls=before))
    access = chart.render(values, chart=copy)["ConfigMap", "ottla-access"]
    assert access["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"
    is_unasked = (before, given) == (False, None)
    assert ("no-service-acls" in access["data"]) == is_unasked
    assert ("WARNING: ACLs do not apply" in chart.notes(values, chart=copy)) == is_unasked


@pytest.mark.parametrize(("before", "expected"), [({}, {"deleted": True}), ({"admin": {}}, None)])
def test_the_workers_user_is_deleted_unless_the_release_never_had_it(tmp_path, before, expected):
    values = {"security": SECURITY}
    first = chart.render(values)
    assert "ottla-connect" not in first["ConfigMap", "ottla-access"]["data"]["users.json"]
    objects = chart.render_upgrade(tmp_path, installed(first, "installed", users=before), values)
    users = json.loads(objects["ConfigMap", "ottla-access"]["data"]["users.json"])["users"]
    assert users.get("ottla-connect") == expected


@pytest.mark.parametrize("has_acls", [True, False])
def test_scram_http_users_need_no_password_file(has_acls: bool) -> None:
    security = {"enabled": True, "httpUsers": "scram", "serviceAcls": has_acls}
    connect = {"enabled": True, "mode": "distributed", "connectors": {"hook": SINK}}
    objects = chart.render({"security": security, "connect": connect, "registry": {"enabled": True}})
    text = str(objects)
    assert str(config_maps(objects)).count("ottla.rest.scram.enable=true") == 2
    assert str(config_maps(objects)).count("ottla.rest.admin.users=admin") == 2 * (not has_acls)
    assert not re.search("password.file|rest-users|registry-users", text)
    assert "'name': 'ADMIN_PASSWORD'" in str(objects["Job", "ottla-connectors"])


def test_own_settings_do_not_lock_the_nodes_out():
    objects = chart.render({"security": SECURITY, "config": {"sasl.enabled.mechanisms": "OAUTHBEARER, SCRAM-SHA-512"}})
    assert chart.properties(objects)["sasl.enabled.mechanisms"] == "SCRAM-SHA-512,OAUTHBEARER"
    with pytest.raises(chart.Refused, match=r"configFromSecrets\.super\.users"):
        chart.render({"security": SECURITY, "configFromSecrets": {"super.users": {"name": "mine", "key": "users"}}})
