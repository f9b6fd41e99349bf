"""The chart's `connect.httpSource` value: the workers' port, its Service and who can reach it."""

import pytest

from harness import chart

SERVICE = ("Service", "ottla-connect-ingest")


def render(source, **more):
    connect = {"enabled": True, "mode": "distributed", "httpSource": source}
    return chart.render({"connect": connect, "networkPolicy": {"enabled": True}, **more})


def worker_file(objects):
    return objects["ConfigMap", "ottla-connect"]["data"]["worker.properties"]


def ports(objects):
    (container,) = chart.pod_template(objects, "ottla-connect")["spec"]["containers"]
    return {port["name"]: port["containerPort"] for port in container["ports"]}


def peers(objects):
    rules = objects["NetworkPolicy", "ottla-connect"]["spec"]["ingress"]
    return [rule["from"] for rule in rules if rule["ports"] == [{"port": "ingest"}]]


# None is what `helm upgrade --reuse-values` leaves of a release that did not have the value.
@pytest.mark.parametrize("source", [{}, None])
def test_no_port_is_open_by_default(source):
    objects = render(source)
    assert "ottla.ingest" not in worker_file(objects)
    assert SERVICE not in objects and "ingest" not in ports(objects) and peers(objects) == []


def test_the_service_reaches_only_the_port_for_sources():
    clients = [{"ipBlock": {"cidr": "10.0.0.0/8"}}]
    service = {"type": "LoadBalancer", "port": 443, "annotations": {"a": "b"}}
    objects = render({"enabled": True, "port": 9000, "clients": clients, "service": service})
    assert "\nottla.ingest.listeners=http://0.0.0.0:9000\nottla.ingest.memory.bytes=268435456\n" in worker_file(objects)
    assert ports(objects)["ingest"] == 9000 and peers(objects) == [clients]
    spec = objects[SERVICE]["spec"]
    assert spec["ports"] == [{"name": "ingest", "port": 443, "targetPort": "ingest", "appProtocol": "http"}]
    assert spec["type"] == "LoadBalancer" and objects[SERVICE]["metadata"]["annotations"]["a"] == "b"
    assert spec["selector"].items() <= chart.pod_template(objects, "ottla-connect")["metadata"]["labels"].items()


def test_a_secured_release_serves_https_under_the_name_of_the_service():
    security = {"enabled": True, "tls": {"issuerRef": {"name": "issuer"}}}
    objects = render({"enabled": True, "port": None, "service": None}, security=security)
    assert "ottla.ingest.listeners=https://0.0.0.0:8084" in worker_file(objects)
    assert (
        f"ottla-connect-ingest.{chart.NAMESPACE}.svc" in objects["Certificate", "ottla-connect-tls"]["spec"]["dnsNames"]
    )
    assert peers(objects) == [[{"podSelector": {}}]]


def test_the_port_must_be_free():
    with pytest.raises(chart.Refused, match=r"connect\.httpSource\.port: must differ"):
        render({"enabled": True, "port": 8083})


def test_only_consumer_groups_add_workers():
    def groups(connectors):
        connect = {"enabled": True, "httpSource": {"enabled": True}, "autoscaling": {"enabled": True}}
        scaled = chart.render({"connect": connect | {"connectors": connectors}})["ScaledObject", "ottla-connect"]
        return [trigger["metadata"]["consumerGroup"] for trigger in scaled["spec"]["triggers"]]

    source, rule = {"connector.class": "io.ottla.connect.HttpSourceConnector"}, {"connector.class": "SqlConnector"}
    assert groups({"a": source, "b": rule, "c": rule | {"consumer.override.group.id": "own"}}) == ["connect-b", "own"]
    with pytest.raises(chart.Refused, match=r"connect\.autoscaling\.groups"):
        groups({"a": source})


def test_a_worker_keeps_answering_until_the_service_has_dropped_it():
    def stop(source):
        spec = chart.pod_template(render(source), "ottla-connect")["spec"]
        return spec["containers"][0].get("lifecycle"), spec["terminationGracePeriodSeconds"]

    assert stop({"enabled": True}) == ({"preStop": {"sleep": {"seconds": 5}}}, 65)
    assert stop({}) == (None, 60)
