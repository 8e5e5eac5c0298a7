package review

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Resource is what discovery says of a resource: its R line, and then its S lines in the order of their names, as in
// kubernetes.resources. Its key in a map is "apiVersion plural".
type Resource []string

// The options of an R line that discovery does not show.
var undiscovered = []string{"key", "virtual", "stored", "since", "deprecated", "needs"}

// entry is a resource in kubernetes.resources.
type entry struct {
	discovered Resource
	kind       string
	// Minors; 0 without the option.
	since, deprecated int
}

// Resources checks the text of kubernetes.resources. deprecations has the minor that deprecates an "apiVersion kind".
func Resources(text string, releases []Release, deprecations map[string]int) []Finding {
	entries := parseResources(text)
	names := slices.Collect(maps.Keys(entries))
	for _, release := range releases {
		names = slices.AppendSeq(names, maps.Keys(release.Resources))
	}
	slices.Sort(names)

	var findings []Finding
	for _, name := range slices.Compact(names) {
		ours := entries[name]
		findings = append(findings, checkResource(name, ours, releases)...)
		if ours == nil {
			continue
		}

		// The option names only a served release.
		minor := deprecations[strings.Fields(name)[0]+" "+ours.kind]
		if minor >= releases[0].Minor && minor <= releases[len(releases)-1].Minor && minor != ours.deprecated {
			findings = append(findings, Finding{File: ResourcesFile, Message: fmt.Sprintf("%s needs deprecated=%d", name, minor)})
		}
	}
	return findings
}

// checkResource compares a resource in each release. ours is nil if it has no line.
func checkResource(name string, ours *entry, releases []Release) []Finding {
	var unserved, extra []int
	var newest Resource
	for _, release := range releases {
		upstream, isUpstream := release.Resources[name]
		isServed := ours != nil && ours.since <= release.Minor
		if isUpstream {
			newest = upstream
		}

		if isUpstream && !isServed {
			unserved = append(unserved, release.Minor)
		} else if isServed && !isUpstream {
			extra = append(extra, release.Minor)
		}
	}

	var findings []Finding
	if len(unserved) > 0 {
		lines := slices.Clone(newest)
		if unserved[0] > releases[0].Minor {
			lines[0] += fmt.Sprintf(" since=%d", unserved[0])
		}
		message := fmt.Sprintf("Kubernetes serves %s in %s: write %s", name, versions(unserved), quoted(lines))
		findings = append(findings, Finding{File: ResourcesFile, Message: message, Subject: "unserved " + name})
	}
	if len(extra) > 0 {
		message := fmt.Sprintf("Kubernetes does not serve %s by default in %s: correct since=", name, versions(extra))
		findings = append(findings, Finding{File: ResourcesFile, Message: message, Subject: "extra " + name})
	}
	if ours != nil && newest != nil && !slices.Equal(ours.discovered, newest) {
		message := fmt.Sprintf("%s differs from Kubernetes' discovery: write %s", name, quoted(newest))
		findings = append(findings, Finding{File: ResourcesFile, Message: message, Subject: "different " + name})
	}
	return findings
}

func parseResources(text string) map[string]*entry {
	entries := map[string]*entry{}
	current := &entry{}
	for _, line := range dataLines(text) {
		if strings.HasPrefix(line, "S ") {
			current.discovered = append(current.discovered, line)
			slices.Sort(current.discovered)
			continue
		}

		words := strings.Fields(line)
		if len(words) < 4 {
			continue // The tests of xebec-api reject a malformed line.
		}
		current = &entry{kind: words[3], since: option(words, "since"), deprecated: option(words, "deprecated")}
		entries[words[1]+" "+words[2]] = current

		words = slices.DeleteFunc(words, func(word string) bool {
			name, _, _ := strings.Cut(word, "=")
			return slices.Contains(undiscovered, name)
		})
		current.discovered = Resource{strings.Join(words, " ")}
	}
	return entries
}

// option returns N of the word "name=N", or 0.
func option(words []string, name string) int {
	for _, word := range words {
		if value, found := strings.CutPrefix(word, name+"="); found {
			if number, err := strconv.Atoi(value); err == nil {
				return number
			}
		}
	}
	return 0
}

func quoted(lines []string) string {
	return "`" + strings.Join(lines, "`, `") + "`"
}
