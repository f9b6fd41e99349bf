-- One row for each log group and minute.
INSERT INTO error_rates
SELECT window_start, service, events, errors, ROUND(100.0 * errors / events, 1) AS error_percent
FROM (
  SELECT window_start, logGroup AS service,
    COUNT(*) AS events,
    COUNT(*) FILTER (WHERE REGEXP(message, '\bERROR\b')) AS errors
  FROM TABLE(TUMBLE(TABLE logs, DESCRIPTOR(`timestamp`), INTERVAL '1' MINUTE))
  GROUP BY window_start, window_end, logGroup)
