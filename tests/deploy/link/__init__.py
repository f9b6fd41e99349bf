"""Helpers of the tests of cluster links from Apache Kafka."""
