# A database: it checks its rows, initializes an empty volume without complaint, and then adds a row every second.
# A row is a file, so a predecessor that still runs on the same node does no harm.
report() {
    echo "{\"event\":\"$1\",\"database\":\"$DATABASE\",\"pod\":\"$HOSTNAME\"$2}" >>/history/history.jsonl
}
row=/data/$DATABASE-row

report starting
rows=0
while [ -e "$row-$((rows + 1))" ]; do
    rows=$((rows + 1))
done
foreign=$(ls -A /data | grep -v "^$DATABASE-row-" | head -n 1)
report found ",\"rows\":$rows,\"foreign\":\"$foreign\""

# If the rows go while it runs, it exits, and its next start reports that.
while rows=$((rows + 1)) && true >"$row-$rows" && [ -e "$row-1" ]; do
    report wrote ",\"row\":$rows"
    sleep 1
done
exit 1
