-- More than ten times the average of the card's previous 20 payments, once it has made five.
INSERT INTO alerts
SELECT * FROM (
  SELECT payment, ts, card, amount, merchant, country,
    ROUND(AVG(amount) OVER history, 2) AS average,
    COUNT(*) OVER history AS earlier_payments
  FROM payments
  WINDOW history AS (PARTITION BY card ORDER BY ts ROWS BETWEEN 20 PRECEDING AND 1 PRECEDING))
WHERE earlier_payments >= 5 AND amount > 10 * average
