-- Five or more payments with one card in five minutes. Apache Flink runs this file too: see ../../flink.
INSERT INTO alerts
SELECT * FROM (
  SELECT payment, ts, card, amount, merchant, country,
    COUNT(*) OVER recent AS recent_payments,
    SUM(amount) OVER recent AS recent_amount
  FROM payments
  WINDOW recent AS (PARTITION BY card ORDER BY ts RANGE BETWEEN INTERVAL '5' MINUTE PRECEDING AND CURRENT ROW))
WHERE recent_payments >= 5
