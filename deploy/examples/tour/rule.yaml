# A card is used in another country within ten minutes of its previous payment.
name: country-change
connector.class: io.ottla.connect.SqlConnector
topics: payments
errors.tolerance: all
sql: |
  INSERT INTO alerts
  SELECT payment, card, country,
    LAG(country) OVER history AS previous_country,
    TIMESTAMPDIFF(MINUTE, LAG(ts) OVER history, ts) AS minutes
  FROM payments
  WINDOW history AS (PARTITION BY card ORDER BY ts)
  QUALIFY country <> previous_country AND minutes < 10
