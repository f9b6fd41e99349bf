-- Invoices of 2026 or later for more than 1,000 that were paid after their due date.
INSERT INTO late_payments
SELECT id AS invoice, customer, amount, due, TIMESTAMPDIFF(DAY, due, paid) AS days_late
FROM `billing.public.invoices`
WHERE amount > 1000 AND due >= DATE '2026-01-01' AND paid > due
