-- The minutes in which a service logged at least 10% errors. A few errors of a quiet service raise no alert.
INSERT INTO log_alerts
SELECT window_start, service, events, errors, error_percent
FROM error_rates
WHERE error_percent >= 10 AND errors >= 10
