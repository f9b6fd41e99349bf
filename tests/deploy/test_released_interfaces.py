"""Every command, flag, key, route, metric, chart value and make target of a release still exists.

With OTTLA_FIXTURE_RELEASE, the lists of that release are recorded: see ../fixtures/README.md.
"""

import os

import pytest
from interfaces.kinds import FIXTURES, KINDS, released
from interfaces.servers import running

pytestmark = pytest.mark.xdist_group("interfaces")

# Items that never existed. The check must report them, or it would not notice a removal either.
INVENTED = {
    "worker_keys": {"offset.flush.invented.ms", "listeners.https.ssl.invented"},
    "connector_keys": {"io.ottla.connect.Invented", "io.ottla.connect.SqlConnector sql.invented"},
    "converter_keys": {"io.confluent.connect.avro.AvroConverter value.converter.invented"},
    "routes": {
        "broker GET /health/invented",
        "console GET /api/invented",
        "console PUT /api/topics",
        "console GET /invented",
        "ingest PUT /ingest/source",
        "registry GET /subjects/{subject}/invented",
        "registry PUT /subjects",
        "worker GET /connectors/{name}/invented",
        "worker DELETE /connectors/{name}/status",
    },
}


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with running(tmp_path_factory.mktemp("interfaces")) as started:
        yield started


@pytest.mark.parametrize("kind", KINDS)
def test_released_items_exist(kind, servers):
    invented = INVENTED.get(kind, set())
    found = KINDS[kind](servers, released(kind) | invented)
    assert not found & invented
    missing = sorted(released(kind) - found)
    assert not missing, f"these released {kind} no longer exist:\n" + "\n".join(missing)
    if release := os.environ.get("OTTLA_FIXTURE_RELEASE"):
        path = FIXTURES / release / "interfaces" / f"{kind}.txt"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{item}\n" for item in sorted(found)))
    assert released(kind), f"no release lists its {kind}"
