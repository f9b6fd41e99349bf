import { Empty, Loaded, Notice, PageHeader, ProblemTable, Tabs } from '../../components'
import { href, url, useQuery } from '../../lib'
import { connectorHref, healthOf, isRule, CLASS, otherWarnings, reads, type Detail } from '../pipelines/connector'
import { Alerts } from './Alerts'
import { EvidenceAt } from './Evidence'
import { RuleEditor } from './RuleEditor'
import { RULES, stateBadge, useRules } from './RuleList'

const NO_RULE = <Empty title="No such rule">It was deleted, or this connector is not a SQL rule.</Empty>

/** Loads the configuration once, so that polling never replaces an edit. */
function StoredRule({ name, onSaved }: { name: string; onSaved: () => void }) {
  const query = useQuery<Detail>(url('/api/connector', { name }))
  return (
    <Loaded query={query}>
      {({ config }) => (isRule(config[CLASS]) ? <RuleEditor original={config} onSaved={onSaved} /> : NO_RULE)}
    </Loaded>
  )
}

export function RulePage({ name, tab, query }: { name: string; tab?: string; query: URLSearchParams }) {
  const rules = useRules()
  const rule = rules.data?.find((rule) => rule.name === name)
  const output = rule?.outputs[0]
  const tabs = [
    { id: 'alerts', label: 'Alerts', href: href(['rules', name]) },
    { id: 'edit', label: 'Edit and backtest', href: href(['rules', name, 'edit']) },
  ]
  const alerts = () => {
    if (!rule) return NO_RULE
    return output ? (
      <Alerts key={output} name={name} topic={output} />
    ) : (
      <Empty title="No output topic">The worker cannot compile this rule.</Empty>
    )
  }
  if (tab === 'evidence') {
    return (
      <>
        <PageHeader title="Evidence" parent={{ label: name, href: href(['rules', name]) }} />
        <EvidenceAt name={name} query={query} />
      </>
    )
  }
  return (
    <>
      <PageHeader
        title={name}
        parent={RULES}
        badges={rule && stateBadge(rule)}
        description={rule && output && `Reads ${reads(rule).join(', ')} and writes alerts to ${output}.`}
        actions={
          rule && (
            <a class="button" href={connectorHref(name)}>
              Manage connector
            </a>
          )
        }
      />
      <ProblemTable problems={rule?.problems} />
      {rule?.error && !rule.problems.length && <Notice tone={healthOf(rule).tone}>{rule.error}</Notice>}
      {otherWarnings(rule?.warnings ?? [], rule?.problems ?? []).map((text, index) => (
        <Notice key={index} tone="warning">
          {text}
        </Notice>
      ))}
      <Tabs tabs={tabs} current={tab === 'edit' ? tab : 'alerts'} />
      {tab === 'edit' ? <StoredRule name={name} onSaved={rules.refresh} /> : <Loaded query={rules}>{alerts}</Loaded>}
    </>
  )
}
