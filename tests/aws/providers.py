"""A secret, a parameter and an object in moto.

providers.py PORT create FILE         stores the file, and prints a new user's keys; from then on moto checks signatures
providers.py PORT rotate ID SECRET    changes the secret's token
"""

import json
import pathlib
import sys
import urllib.request

from sns import ENDPOINT, client


def create(file: str) -> None:
    client("secretsmanager").create_secret(Name="shop/hook", SecretString='{"token": "first-token", "port": 5432}')
    client("ssm").put_parameter(Name="/shop/tenant", Value="tenant-of-ssm", Type="SecureString")
    client("s3").put_object(Bucket="archive", Key="shop/ca.pem", Body=pathlib.Path(file).read_bytes())
    iam = client("iam")
    iam.create_user(UserName="worker")
    actions = ["secretsmanager:*", "ssm:GetParameter", "s3:*"]
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
    iam.put_user_policy(UserName="worker", PolicyName="read", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName="worker")["AccessKey"]
    request = urllib.request.Request(f"{ENDPOINT}/moto-api/reset-auth", b"0", {"Content-Type": "text/plain"})
    urllib.request.urlopen(request).close()
    print(key["AccessKeyId"], key["SecretAccessKey"])


def rotate(key: str, secret: str) -> None:
    value = '{"token": "second-token", "port": 5432}'
    client("secretsmanager", key, secret).put_secret_value(SecretId="shop/hook", SecretString=value)


if __name__ == "__main__":
    if sys.argv[2] == "create":
        create(*sys.argv[3:])
    else:
        rotate(*sys.argv[3:])
