"""A secured release works as the manual prints it. Under a real kubelet."""

import json
import re
import subprocess

import pytest
from test_kubernetes import refusal, until

from harness.cluster import DOMAIN

pytestmark = [pytest.mark.kubernetes, pytest.mark.xdist_group("secured")]

NODE = "198.18.0.1"
OWN_SECRETS = {"existingSecret": "ottla-passwords", "tls": {"existingSecret": "ottla-tls"}}


def test_the_console_jobs_and_commands_work_under_a_resource_quota(release, tmp_path):
    hard = {"limits.cpu": "20", "limits.memory": "40Gi"}
    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "team"}, "spec": {"hard": hard}}
    release.node.create(quota)
    until("the quota", lambda: release.node.get("resourcequota", "team")["status"])
    on = {"enabled": True, "resources": {"limits": {"cpu": 1}}}
    values = {"replicas": 1, "resources": on["resources"], "security": {"enabled": True}, "registry": {"enabled": True}}
    notes = release.install(values | {"console": on, "connect": on | {"mode": "distributed"}}, "--wait")
    assert "security.httpUsers=scram" in notes
    assert "Produced and consumed" in release.node.helm("test", "ottla", "--logs")
    assert f"ottla-0.ottla-headless.{DOMAIN}:9092" in release.ottla("broker", "list").split()

    (tmp_path / "ca.crt").write_text(release.secret("ottla-tls", "ca.crt"))
    curl = ["curl", "--silent", "--fail-with-body", "--cacert", tmp_path / "ca.crt"]
    curl += ["--header", "x-ottla-console: 1", "--cookie", tmp_path / "cookies", "--cookie-jar", tmp_path / "cookies"]
    api = f"https://ottla-console.{DOMAIN}:8080/api"
    login = {"username": "admin", "password": release.secret("ottla-passwords", "admin-password")}
    release.node.run(*curl, "--json", json.dumps(login), f"{api}/session")
    for page in ("topics", "pipelines", "schemas"):
        assert json.loads(release.node.run(*curl, f"{api}/{page}").stdout) is not None


def test_a_missing_secret_delays_no_revocation(release):
    def values(**users):
        return {"replicas": 1, "security": {"enabled": True, "users": users}}

    def users():
        return {user["name"] for user in release.report("user", "list")["users"]}

    release.install(values(alice={}))
    assert users() == {"admin", "alice"}
    release.begin(values(alice={"deleted": True}, bob={"passwordSecret": {"name": "late", "key": "password"}}))
    until("the revocation", lambda: users() == {"admin"})
    release.node.kubectl("create", "secret", "generic", "late", "--from-literal=password=secret")
    release.wait()
    assert users() == {"admin", "bob"}


@pytest.mark.parametrize(
    ("nodes", "security"),
    [
        ({"replicas": 3}, {"enabled": True, "migration": "switch"} | OWN_SECRETS),
        ({"replicas": 1, "controllers": {"separate": True, "replicas": 1}}, {}),
    ],
    ids=["three-brokers-switch", "dedicated-controller-plaintext"],
)
def test_a_reinstall_with_kubectl_does_not_open_a_secured_volume(release, nodes, security):
    plaintext = nodes | {"shutdown": {"sleepSeconds": 0, "waitSeconds": 5}}
    release.install(plaintext | {"security": {"enabled": True}})
    release.ottla("topic", "create", "salaries")
    release.produce("salaries", "100")
    pods = [pod for pod in release.pods() if re.fullmatch(r"ottla(-controller)?-\d", pod)]
    assert len(pods) > 1
    for pod in pods:
        # A snapshot or a crash of the first pod leaves a marked volume too.
        assert release.node.kubectl("exec", pod, "--", "cat", "/var/lib/ottla/secured").stdout == "installed\n"
    release.uninstall()
    release.apply(plaintext | {"security": security})
    for pod in pods:
        refusal(release, pod, "belongs to a secured release")

    release.apply(plaintext | {"security": {"enabled": True} | OWN_SECRETS})
    release.delete_pods(*pods)
    release.wait()
    assert release.records("salaries") == ["100"]

    release.apply(plaintext)
    refusal(release, max(pods), "belongs to a secured release")
    release.delete_pods(*pods)
    for pod in pods:
        (command,) = re.findall("kubectl exec .*", refusal(release, pod, "belongs to a secured release"))
        release.follow(command)
    release.wait()
    assert release.records("salaries") == ["100"]


def test_a_secured_node_that_exits_at_its_first_start_shows_why_and_can_be_corrected(release):
    secured = {"replicas": 1, "security": {"enabled": True}}
    release.begin(secured | {"extraEnv": [{"name": "KAFKA_NUM_PARTITIONS", "value": "several"}]})
    refusal(release, "ottla-0", "several")
    release.begin(secured)
    release.wait()
    assert release.registered() == {0}


def test_a_move_to_kubectl_with_own_secrets_does_not_turn_off_service_acls(release):
    def values(**security):
        services = {"registry": {"enabled": True}, "connect": {"enabled": True, "mode": "distributed"}}
        return services | {"replicas": 1, "security": {"enabled": True} | security}

    def has_acls():
        release.wait()
        file = release.node.kubectl("exec", "ottla-0", "--", "cat", "/etc/ottla/registry.properties").stdout
        return "ottla.rest.acls.enable=true" in file

    release.install(values(tls={"extraHosts": [f"ottla-connect.{DOMAIN}", f"ottla-connect-distributed.{DOMAIN}"]}))
    assert has_acls()
    before = release.pods().keys()
    release.apply(values(**OWN_SECRETS))
    until("a new worker", lambda: release.pods().keys() - before)
    for pod in (*(release.pods().keys() - before), "ottla-0"):
        refusal(release, pod, "Set security.serviceAcls")

    for choice in (True, False, None):
        release.apply(values(**OWN_SECRETS, serviceAcls=choice))
        assert has_acls() == bool(choice)


def issue(folder, name, ca=None, *extensions):
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    command += ["-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.crt"]
    if ca:
        command += ["-CA", f"{ca}.crt", "-CAkey", f"{ca}.key", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*command, *extensions], cwd=folder, check=True, capture_output=True)


def test_the_external_listener_has_its_own_login_certificate_and_bootstrap_address(release, tmp_path):
    for ca in ("public", "clients"):
        issue(tmp_path, ca)
    issue(tmp_path, "kafka", "public", "-addext", f"subjectAltName=IP:{NODE}")
    for name, ca in (("shop", "clients"), ("stranger", "public")):
        issue(tmp_path, name, ca)
    create = ["create", "secret"]
    release.node.kubectl(*create, "tls", "public", f"--cert={tmp_path}/kafka.crt", f"--key={tmp_path}/kafka.key")
    release.node.kubectl(*create, "generic", "clients", f"--from-file=ca.crt={tmp_path}/clients.crt")
    external = {"enabled": True, "host": NODE, "sourceRanges": ["0.0.0.0/0"], "bootstrap": {"host": NODE}}
    external |= {"login": "certificate", "tls": {"existingSecret": "public", "clientCaSecret": "clients"}}
    users = {"CN=shop": {"acls": [{"topic": "orders", "operations": ["Read", "Write"]}]}}
    topics = {"orders": {"partitions": 6}, "salaries": {}}
    notes = release.install(
        {"externalAccess": external, "security": {"enabled": True, "users": users}, "topics": topics}
    )
    assert f"From outside:\n\n  {NODE}:31089\n" in notes

    def kcat(name, *words, data=""):
        settings = {"security.protocol": "SSL", "ssl.ca.location": tmp_path / "public.crt"}
        settings |= {"ssl.certificate.location": tmp_path / f"{name}.crt", "ssl.key.location": tmp_path / f"{name}.key"}
        options = [f"-X{key}={value}" for key, value in settings.items()]
        return release.node.run("kcat", "-b", f"{NODE}:31089", *options, *words, data=data, check=False)

    listed = json.loads(kcat("shop", "-L", "-J").stdout)
    assert sorted(broker["name"] for broker in listed["brokers"]) == [f"{NODE}:{31090 + n}" for n in range(3)]
    assert [(topic["topic"], len(topic["partitions"])) for topic in listed["topics"]] == [("orders", 6)]
    for partition in range(6):
        assert kcat("shop", "-P", "-t", "orders", "-p", partition, data=f"{partition}\n").returncode == 0
    assert release.records("orders") == [*"012345"]
    assert "alert" in kcat("stranger", "-L").stderr
