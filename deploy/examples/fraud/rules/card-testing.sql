-- Small payments at three or more merchants in ten minutes: someone is checking whether a stolen card works.
INSERT INTO alerts
SELECT * FROM (
  SELECT payment, ts, card, amount, merchant, country,
    COUNT(DISTINCT merchant) OVER recent AS merchants
  FROM payments
  WHERE amount < 2
  WINDOW recent AS (PARTITION BY card ORDER BY ts RANGE BETWEEN INTERVAL '10' MINUTE PRECEDING AND CURRENT ROW))
WHERE merchants >= 3
