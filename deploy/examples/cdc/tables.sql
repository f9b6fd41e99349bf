CREATE TABLE invoices (id bigint PRIMARY KEY, customer text NOT NULL, amount numeric NOT NULL, due date NOT NULL, paid date);
CREATE TABLE late_payments (invoice bigint, customer text, amount numeric, due date, days_late integer);

-- Debezium reads these rows in its initial snapshot.
INSERT INTO invoices VALUES
  (1, 'c-100', 1234.5, '2026-03-01', '2026-03-11'),
  (2, 'c-200', 1000, '2026-03-01', '2026-03-11'),
  (3, 'c-300', 5000, '2026-03-01', '2026-03-01'),
  (4, 'c-400', 98765432109876543.21, '2026-02-27', NULL),
  (5, 'c-500', 7000, '2025-12-31', '2026-01-15');
