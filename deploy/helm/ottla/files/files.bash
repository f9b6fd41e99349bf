
# Writes the variables FILE_0, FILE_1 and so on to the files that the arguments name.
number=0
for name in "$@"; do
  variable=FILE_$((number++))
  printf '%s' "${!variable}" > "/etc/ottla/$name"
done
