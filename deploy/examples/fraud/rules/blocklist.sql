-- The merchant is a record key of the compacted topic `blocklist`.
INSERT INTO alerts
SELECT p.payment, p.ts, p.card, p.amount, p.merchant, p.country, b.reason
FROM payments AS p
JOIN blocklist FOR SYSTEM_TIME AS OF PROCTIME() AS b ON p.merchant = b.merchant
