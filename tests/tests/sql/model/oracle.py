"""Serves the drivers of the SQL model. Each input line is a method of `Oracle` and its arguments, in JSON."""

import collections
import json
import sys

import duckdb
from check import Check, guaranteed_ids
from check_flow import FlowCheck
from flow import FLOWS
from scenario import Json, Scenario
from statement import OVER, WINDOWS


class Oracle:
    def __init__(self) -> None:
        self.database = duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False})
        self.scenarios: dict[int, Scenario] = {}
        self.features: collections.Counter[str] = collections.Counter()
        self.counts: collections.Counter[str] = collections.Counter()

    def draw(self, seed: int, start: int, is_real: bool = False) -> Json:
        self.scenarios[seed] = Scenario(seed, start, is_real)
        return self.scenarios[seed].to_json()

    def check(self, seed: int, topics: Json, acknowledged: list[int] | None = None) -> list[str]:
        """Returns the first problems. It can be repeated until there are none."""
        scenario = self.scenarios[seed]
        if sum(len(topics[name]) for name in scenario.inputs) != len(scenario.events):
            return ["the input is incomplete"]
        guaranteed = guaranteed_ids(scenario, acknowledged)
        checks: list[Check | FlowCheck] = [
            (FlowCheck if rule.versions[0][1].kind in FLOWS else Check)(self.database, scenario, rule, topics)
            for rule in scenario.rules
        ]
        problems = [f"{check.rule.name}: {problem}" for check in checks for problem in check.problems(guaranteed)]
        if problems:
            return [f"{len(problems)} problems", *problems[:5]]
        self.features.update({name: int(has) for name, has in self.scenarios.pop(seed).features.items()})
        for check in checks:
            self.counts += check.counts
        return []

    def coverage(self) -> Json:
        """What the seeds that have passed contain, and what they lack to be a meaningful test."""
        counts = self.counts
        needs = dict(self.features) | {
            "late records": counts["late"],
            "rows answered out of order": counts["answered out of order"],
            "85% of the records within the guarantee": counts["guaranteed"] > 0.85 * counts["records"],
            "rebuilds that repeat under 0.1% of the rows": counts["repeated by a rebuild without rows"]
            < 0.001 * counts["rows"],
            "edits that repeat under 20% of the rows": counts["repeated by an edit of the inputs or stages"]
            < 0.2 * counts["rows of changing inputs"],
        }
        for kind in (*FLOWS, *OVER, *WINDOWS, "stateless"):
            rows, exempt = counts[f"rows of {kind}"], counts[f"exempt rows of {kind}"]
            needs[f"rows of {kind}, 99% of them compared"] = exempt < 0.01 * rows
        return {"features": self.features, "counts": counts, "lacking": [name for name in needs if not needs[name]]}


if __name__ == "__main__":
    oracle = Oracle()
    for line in sys.stdin:
        method, arguments = json.loads(line)
        print(json.dumps(getattr(oracle, method)(*arguments)), flush=True)
