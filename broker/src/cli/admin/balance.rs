//! The text of `ottla cluster balance`.

use ottla_admin::operations::balance::{Action, Plan};
use ottla_base::progress::size;

use super::output::{Table, list, optional};

pub fn report(plan: &Plan) -> String {
    let mut brokers = Table::new([
        "broker",
        "rack",
        "groups",
        "stored",
        "writes",
        "leader-writes",
        "leaders",
    ]);
    let rate = |bytes| format!("{}/s", size(bytes));
    for broker in &plan.brokers {
        brokers.row([
            &broker.id,
            &optional(broker.rack.as_ref()),
            &broker.groups,
            &size(broker.stored_bytes),
            &rate(broker.replicated_bytes_per_second),
            &rate(broker.leader_bytes_per_second),
            &broker.leader_partitions,
        ]);
    }
    let mut steps = Table::new(["step", "group", "partitions", "size", "from", "to"]);
    for step in &plan.steps {
        let to = (step.action != Action::Split).then(|| list(&step.to));
        steps.row([
            &step.action.name(),
            &step.group,
            &step.partitions,
            &size(step.bytes),
            &list(&step.from),
            &optional(to),
        ]);
    }
    let mut text = match plan.steps.is_empty() {
        true => format!("{brokers}\nNo step is planned.\n"),
        false => format!("{brokers}\n{steps}"),
    };
    let notes = [
        (
            plan.truncated,
            "Further steps are planned once these are done.\n",
        ),
        (
            plan.measuring,
            "The controller is still measuring traffic (ottla.rebalance.window.ms), so the plan may change.\n",
        ),
        (
            !plan.enabled,
            "ottla.rebalance.enable is false, so only the steps that repair placement are taken.\n",
        ),
    ];
    text.extend(
        notes
            .into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, note)| note),
    );
    text
}
