-- The card would have had to travel faster than 1,000 km/h since its previous payment.
INSERT INTO alerts
SELECT payment, ts, card, amount, merchant, country, previous_country, ROUND(km) AS km, seconds
FROM (
  SELECT payment, ts, card, amount, merchant, country,
    LAG(country) OVER history AS previous_country,
    GEO_DISTANCE(LAG(lat) OVER history, LAG(lon) OVER history, lat, lon) AS km,
    TIMESTAMPDIFF(SECOND, LAG(ts) OVER history, ts) AS seconds
  FROM payments
  WINDOW history AS (PARTITION BY card ORDER BY ts))
WHERE km > 500 AND km * 3600 > 1000 * seconds
