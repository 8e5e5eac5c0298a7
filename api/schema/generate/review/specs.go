package review

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A tag such as [Serial] or [FeatureGate:Name]. Tags change between releases while the spec stays.
var tag = regexp.MustCompile(`\[[^\]]*\]`)

// ConformanceSpecs returns the sorted names, without tags, of the conformance specs in a suite's output for --list-tests.
func ConformanceSpecs(listing string) []string {
	var names []string
	for line := range strings.Lines(listing) {
		// The line begins with "file:line: ".
		_, name, _ := strings.Cut(line, ": ")
		if strings.Contains(name, "[Conformance]") {
			names = append(names, strings.Join(strings.Fields(tag.ReplaceAllString(name, "")), " "))
		}
	}
	slices.Sort(names)
	return names
}

// Specs asks for a decision on each conformance spec of the newest release that the oldest one lacks.
func Specs(oldest, newest []string) []Finding {
	var findings []Finding
	for _, name := range newest {
		if !slices.Contains(oldest, name) {
			subject := "spec " + name
			message := fmt.Sprintf("a conformance spec is new: say what it needs below `%s`", subject)
			findings = append(findings, Finding{File: DecisionsFile, Message: message, Subject: subject})
		}
	}
	return findings
}
