package main

import (
	"fmt"
	"slices"
	"strings"
)

// facts is a schema file: its P and E lines by tag and name, and for each type its T line followed by its K and F lines.
type facts struct {
	lines map[string]string
	types map[string][]string
}

func parseFacts(text string) facts {
	parsed := facts{lines: map[string]string{}, types: map[string][]string{}}
	current := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		switch line[0] {
		case 'P', 'E':
			parsed.lines[identity(line)] = line
		case 'T':
			current = strings.Fields(line)[1]
			parsed.types[current] = []string{line}
		case 'K', 'F':
			parsed.types[current] = append(parsed.types[current], line)
		}
	}
	return parsed
}

// identity is a line's tag and name.
func identity(line string) string {
	return strings.Join(strings.Fields(line)[:2], " ")
}

// merge adds what a later release has. No type or field is removed, since stored objects must stay readable and the earlier
// releases are still served. It returns the later release's P and E lines that differ from the kept ones.
func (known facts) merge(later facts, minor int) (unmerged []string) {
	for _, key := range sortedKeys(later.lines) {
		line := later.lines[key]
		if old, found := known.lines[key]; !found {
			known.lines[key] = line
		} else if old != line {
			unmerged = append(unmerged, line)
		}
	}

	for name, lines := range later.types {
		if known.types[name] == nil {
			known.types[name] = lines
			continue
		}
		for _, line := range lines {
			if line[0] == 'F' {
				known.types[name] = withField(name, known.types[name], line, minor)
			}
		}

		// This release does not print a field that it has dropped.
		for index, line := range known.types[name] {
			isSame := func(other string) bool { return identity(other) == identity(line) }
			if line[0] == 'F' && !slices.ContainsFunc(lines, isSame) {
				known.types[name][index] = strings.Replace(line, " keep", "", 1)
			}
		}
	}
	return unmerged
}

func withField(typeName string, lines []string, field string, minor int) []string {
	words := strings.Fields(field)
	for _, line := range lines {
		old := strings.Fields(line)
		if old[0] != "F" {
			continue
		}

		sameName, sameNumber := old[1] == words[1], old[2] == words[2]
		if sameName && sameNumber && strings.TrimPrefix(old[3], "*") == strings.TrimPrefix(words[3], "*") {
			return lines
		}
		if sameName || sameNumber && old[2] != "0" {
			fail("%s: %q cannot stand beside %q", typeName, field, line)
		}
	}

	// While the field is unset, the object's JSON and protobuf are those of the earlier releases.
	if !strings.ContainsAny(words[3], "*[{") && words[3] != "bytes" {
		words[3] = "*" + words[3]
	}
	words = slices.DeleteFunc(words, func(word string) bool { return word == "keep" || word == "req" })
	return append(lines, strings.Join(slices.Insert(words, 4, fmt.Sprintf("since=%d", minor)), " "))
}

func (known facts) String() string {
	out := []string{"# Facts about the API types of Kubernetes. Written by api/schema/generate, which explains the format."}
	for _, tag := range []string{"P", "E"} {
		for _, key := range sortedKeys(known.lines) {
			if strings.HasPrefix(key, tag) {
				out = append(out, known.lines[key])
			}
		}
	}
	for _, name := range sortedKeys(known.types) {
		out = append(out, known.types[name]...)
	}
	return strings.Join(out, "\n") + "\n"
}
