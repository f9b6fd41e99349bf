"""Rollbacks, reinstalls and edited Secrets, on a real API server."""

import base64
import json

import pytest
from test_installed import kubernetes as kubernetes
from test_scale_guard import apply, size

from harness import chart
from harness.ports import wait_for

pytestmark = [pytest.mark.kubernetes, pytest.mark.xdist_group("installed")]

SECURED = {"replicas": 1, "security": {"enabled": True}}


def dedicated(count):
    return {"controllers": {"separate": True, "replicas": count}, "persistence": {"whenScaled": "Delete"}}


@pytest.mark.parametrize(
    ("name", "suffix", "counts", "values"),
    [("ottla-one", "", (1, 3), lambda count: {"replicas": count}), ("ottla-own", "-controller", (3, 5), dedicated)],
    ids=["combined", "dedicated"],
)
def test_a_rollback_to_fewer_controllers_changes_nothing(kubernetes, name, suffix, counts, values):
    fewer, more = counts
    for count in counts:
        apply(kubernetes, name, values(count))
    for _ in range(2):
        with pytest.raises(chart.Refused, match=f"controllers-exceed-{fewer}"):
            kubernetes.helm("rollback", name, "1")
    assert size(kubernetes, name + suffix) == more
    kubernetes.helm("rollback", name, "2")
    apply(kubernetes, name, values(more))

    kubernetes.helm("rollback", name, "1", "--no-hooks")
    spec = json.loads(kubernetes.kubectl("get", "statefulset", name + suffix, "-o=json").stdout)["spec"]
    assert (spec["replicas"], spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"]) == (fewer, "Retain")
    kubernetes.helm("rollback", name, "1")
    apply(kubernetes, name, values(more))
    assert size(kubernetes, name + suffix) == more


def test_a_reinstall_does_not_open_secured_volumes(kubernetes):
    name, migrating = "ottla-kept", SECURED | {"security": {"enabled": True, "migration": "prepare"}}
    apply(kubernetes, name, SECURED)
    claim = f"/api/v1/namespaces/{chart.NAMESPACE}/persistentvolumeclaims/data-{name}-0"
    wait_for("the claim", lambda: kubernetes.get(claim))
    kubernetes.helm("uninstall", name)
    for values in ({"replicas": 1}, migrating):
        with pytest.raises(chart.Refused, match="security: the kept volumes belong to a secured release"):
            apply(kubernetes, name, values)
    kubernetes.kubectl("delete", "configmap", f"{name}-access")

    # A migration that was taken back leaves the ConfigMap too.
    apply(kubernetes, name, migrating)
    apply(kubernetes, name, {"replicas": 1})
    kubernetes.helm("uninstall", name)
    apply(kubernetes, name, {"replicas": 1})


def test_a_new_admin_password_replaces_its_copies_and_nothing_else(kubernetes):
    name, values = "ottla-rotated", SECURED | {"console": {"enabled": True}}

    def secret(suffix):
        found = json.loads(kubernetes.kubectl("get", "secret", f"{name}-{suffix}", "-o=json").stdout)
        return {key: base64.b64decode(text).decode() for key, text in found["data"].items()}

    def edit(entries, *options):
        kubernetes.kubectl("patch", "secret", f"{name}-passwords", "-p", json.dumps({"stringData": entries}))
        kubernetes.helm("upgrade", name, str(chart.CHART), *options, values=values)
        passwords = secret("passwords")
        return passwords["rest-users"], passwords["registry-users"]

    apply(kubernetes, name, values)
    certificate = secret("console-tls")
    assert edit({"admin-password": "a\\$1\n"}) == ("admin=a\\\\$1\n",) * 2
    edited = {"rest-users": "admin=a\\\\$1\r\nshop=b", "registry-users": "admin=own\n"}
    assert edit(edited) == tuple(edited.values())
    assert edit({"admin-password": "c"}, "--force-conflicts") == ("admin=c\r\nshop=b", "admin=own\n")
    assert secret("console-tls") == certificate
