-- Debezium reads these changes from the write-ahead log.
UPDATE invoices SET paid = '2026-03-02' WHERE id = 4;
DELETE FROM invoices WHERE id = 1;
INSERT INTO invoices VALUES
  (6, 'c-600', 999.999999, '2026-01-01', '2026-02-01'),
  (7, 'c-700', 1000.000001, '2026-01-01', '2026-02-01');
