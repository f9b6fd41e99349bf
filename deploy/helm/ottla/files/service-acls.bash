
if [[ ${HAD_SERVICE_ACLS-} == true ]]; then
  echo "These values would turn off the ACLs on connectors and subjects, which the last release of this name had." \
    "Set security.serviceAcls to true, or to false to confirm it. Then delete each pod that shows this message." >&2
  exit 1
fi
