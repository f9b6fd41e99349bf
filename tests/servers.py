#!/usr/bin/env python3
"""What tests and deploy/examples start beside Ottla, installed once (installs.py). `tests/servers.py NAME` prints where.

| name | what | from |
| --- | --- | --- |
| seaweedfs | an S3 server | conda-forge |
| opensearch | OpenSearch as a library, with the small main of tests/opensearch/ and a JDK | Maven Central, conda-forge |
| kafka | Apache Kafka and its tools | Maven Central |
| mirror-maker | Connect of Apache Kafka 4.3, with MirrorMaker 2 and the file connectors | Maven Central |
| debezium | Debezium's PostgreSQL connector and transforms, a plugin for Kafka Connect | Maven Central |
| kafka-3.9 | the broker of Apache Kafka 3.9 | Maven Central |
| kafka-tiered | the tiered storage plugin of Apache Kafka's own tests | Maven Central |
| avro | Apache Avro for Java, the reference for compatibility verdicts | Maven Central |
| java-clients | the class path of the Java client and of tests/clients/java/ | Maven Central |
| flink-sql | the class path of Flink SQL and of deploy/examples/flink/ | Maven Central |
| flink-count, streams-count | the class paths of tests/clients/flink/ and tests/clients/streams/ | Maven Central |
| python-clients | a Python with the Kafka clients of tests/clients/python/ | PyPI |
| moto | Amazon's S3, STS and instance metadata, played | PyPI |
| msk-signer | a Python with AWS's signer of MSK tokens | PyPI |
| msk-iam-auth | AWS's IAM library for Java clients of MSK | Maven Central |
| lambda | AWS's Lambda emulator, and a Python with its runtime client, Powertools and botocore | Go module proxy, PyPI |
| kinesis-js | AWS's Kinesis client for JavaScript, in node_modules | npm |
| webhooks | a Python that checks signatures of webhooks | PyPI |
| reader | a Python that reads Parquet, Avro and Athena's SQL | PyPI |
| duckdb | a Python with DuckDB, the reference for SQL results | PyPI |
| models | a Python with XGBoost and LightGBM, the references for model scores | PyPI |
| training | a Python that trains XGBoost on Parquet files, for the model example | PyPI |
| kserve | a Python 3.13 with LightGBM and KServe's model server | PyPI |
| nextest | cargo-nextest, which runs the Rust tests | conda-forge |
"""

import pathlib
import sys
from collections.abc import Callable

import installs

HERE = pathlib.Path(__file__).resolve().parent
JDK = "openjdk=25.0.2"
SEAWEEDFS = "seaweedfs=4.18"
MOTO = ("moto[glue,s3]==5.2.7", "flask==3.1.3", "flask-cors==6.1.0")
MSK_SIGNER = ("aws-msk-iam-sasl-signer-python==1.0.2", "botocore==1.45.15")
LAMBDA_EMULATOR = "github.com/aws/aws-lambda-runtime-interface-emulator/cmd/aws-lambda-rie@v0.0.0-20261030222936-bef5c4ba774d"
LAMBDA_RUNTIME = ("awslambdaric==4.2.3", "aws-lambda-powertools==3.42.3", "botocore==1.45.15")
WEBHOOKS = "standardwebhooks==1.4.2"
NEXTEST = "cargo-nextest=0.9.132"
DUCKDB = "duckdb==2.0.1"
LIGHTGBM = "lightgbm==4.7.0"
PANDAS = "pandas==3.1.2"
# The XGBoost that wrote broker/model/tests/fixtures, which cover its file format and its faults.
MODELS = ("xgboost-cpu==3.2.0", LIGHTGBM, PANDAS)
# KServe requires Python before 3.14 and pandas before 3.
KSERVE_PYTHON = "3.13"
KSERVE = ("kserve==0.21.0", LIGHTGBM, "pandas==2.3.3")
PYARROW = "pyarrow==27.0.0"
TRAINING = ("xgboost-cpu==3.4.1", PANDAS, PYARROW)
READER = (PYARROW, "sqlglot==30.42.0", DUCKDB, "fastavro==1.16.0", "cramjam==2.16.0")


def _packages(name, packages, version=installs.PYTHON):
    """A virtual environment with these packages of PyPI."""
    return installs.environment("servers", name, " ".join(packages).encode(), *packages, version=version)


def seaweedfs():
    return installs.program("servers", "seaweedfs", SEAWEEDFS)


def moto():
    return _packages("moto", MOTO)


def aws_lambda() -> pathlib.Path:
    python = installs.interpreter()

    def fill(folder: pathlib.Path, run: Callable[..., None]) -> None:
        run(python, "-m", "venv", str(folder))
        run(str(folder / "bin" / "pip"), "install", "--disable-pip-version-check", *LAMBDA_RUNTIME)
        run("env", f"GOBIN={folder / 'bin'}", "go", "install", LAMBDA_EMULATOR)

    pin = " ".join([installs.PYTHON, python, LAMBDA_EMULATOR, *LAMBDA_RUNTIME]).encode()
    return installs.install("servers", "lambda", pin, fill, "PyPI and the Go module proxy")


def webhooks():
    return _packages("webhooks", [WEBHOOKS])


def reader():
    return _packages("reader", READER)


def duckdb():
    return _packages("duckdb", [DUCKDB])


def models() -> pathlib.Path:
    return _packages("models", MODELS)


def training() -> pathlib.Path:
    return _packages("training", TRAINING)


def kserve() -> pathlib.Path:
    return _packages("kserve", KSERVE, KSERVE_PYTHON)


def nextest():
    return installs.program("tools", "nextest", NEXTEST)


def java(opensearch_folder):
    """The JDK that OpenSearch runs on."""
    return opensearch_folder / "jdk" / "bin" / "java"


def opensearch():
    source = HERE / "opensearch"
    pom, main = source / "pom.xml", source / "OpenSearchServer.java"

    def fill(folder, run):
        run("mvn", "-q", "-B", "-f", str(pom), installs.COPY_JARS, f"-DoutputDirectory={folder / 'jars'}")
        installs.add_program(folder / "jdk", JDK, run)
        jars = ":".join(str(jar) for jar in sorted((folder / "jars").glob("*.jar")))
        options = ["-proc:none", "-nowarn", "-cp", jars, "-d", str(folder / "classes")]
        run(str(java(folder).with_name("javac")), *options, str(main))

    pin = pom.read_bytes() + main.read_bytes() + JDK.encode()
    return installs.install("servers", "opensearch", pin, fill, "Maven Central and conda-forge")


def _jars(name, pom):
    """A folder with the jars that `pom` depends on."""

    def fill(folder, run):
        run("mvn", "-q", "-B", "-f", str(pom), installs.COPY_JARS, f"-DoutputDirectory={folder}")

    return installs.install("deploy", name, pom.read_bytes(), fill, "Maven Central")


def kafka():
    return _jars("kafka", HERE / "kafka" / "pom.xml")


def mirror_maker() -> pathlib.Path:
    return _jars("mirror-maker", HERE / "deploy" / "mirror" / "pom.xml")


def debezium() -> pathlib.Path:
    return _jars("debezium", HERE / "debezium" / "pom.xml")


def kafka_3_9():
    return _jars("kafka-3.9", HERE / "kafka-3.9" / "pom.xml")


def kafka_tiered() -> pathlib.Path:
    return _jars("kafka-tiered", HERE / "kafka-tiered" / "pom.xml")


def avro():
    return _jars("avro", HERE / "avro" / "pom.xml")


def msk_signer() -> pathlib.Path:
    return _packages("msk-signer", MSK_SIGNER)


def msk_iam_auth() -> pathlib.Path:
    return _jars("msk-iam-auth", HERE / "aws" / "msk" / "pom.xml")


def _clients():
    sys.path.append(str(HERE / "clients"))
    from harness import cache

    return cache


def kinesis_js() -> pathlib.Path:
    return _clients().node_modules("kinesis-js", HERE / "aws" / "kinesis")


def java_clients():
    cache = _clients()
    return f"{cache.java_classes()}:{cache.jars()}/*"


def flink_sql():
    return _clients().application("flink-sql", HERE.parent / "deploy" / "examples" / "flink")


def python_clients():
    return _clients().python()


WHAT = {"kinesis-js": kinesis_js, "lambda": aws_lambda, "models": models, "kserve": kserve, "training": training,
        "java-clients": java_clients, "seaweedfs": seaweedfs, "opensearch": opensearch, "kafka": kafka, "reader": reader,
        "mirror-maker": mirror_maker, "debezium": debezium, "kafka-tiered": kafka_tiered,
        "webhooks": webhooks, "moto": moto, "nextest": nextest, "kafka-3.9": kafka_3_9, "python-clients": python_clients,
        "flink-count": lambda: _clients().application("flink"), "streams-count": lambda: _clients().application("streams"),
        "duckdb": duckdb, "flink-sql": flink_sql, "avro": avro, "msk-signer": msk_signer, "msk-iam-auth": msk_iam_auth}


def installed(name):
    return WHAT[name]()


if __name__ == "__main__":
    try:
        print(installed(sys.argv[1]))
    except installs.InstallError as error:
        sys.exit(f"tests: {error}")
