export { ArchivedRecords } from './ArchivedRecords'
export { AuditStatus } from './AuditStatus'
