
if [[ ${HAD_SERVICE_ACLS-} == true ]]; then
  echo "These values would turn off the ACLs on connectors and subjects, which this release has. Set security.serviceAcls to true, or to false to confirm it." >&2
  exit 1
fi
