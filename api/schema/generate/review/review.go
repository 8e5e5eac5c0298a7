// Package review compares what Kubernetes has with Xebec's data, and names what nobody has decided on.
//
// Each check returns findings. A finding with a subject is a difference that may be meant: an entry in kubernetes.decisions
// settles it. One without a subject must be corrected. The package reads no file, and imports nothing of Kubernetes.
package review

import (
	"fmt"
	"slices"
	"strings"
)

// The files that hold Xebec's decisions, relative to the checkout.
const (
	GatesFile     = "api/schema/kubernetes.gates"
	ResourcesFile = "api/schema/kubernetes.resources"
	RulesFile     = "api/schema/kubernetes.rules"
	DecisionsFile = "api/schema/kubernetes.decisions"
)

// Release is what the stock API server has by default while it emulates 1.Minor.
type Release struct {
	Minor     int
	Gates     map[string]Gate
	Resources map[string]Resource
}

// Finding is something to correct or to decide in File.
type Finding struct {
	File    string
	Message string
	// The line of kubernetes.decisions that would settle it, if one can.
	Subject string
}

func (f Finding) String() string {
	if f.Subject == "" || f.File == DecisionsFile {
		return f.File + ": " + f.Message
	}
	return fmt.Sprintf("%s: %s; or give the reason for `%s` in %s", f.File, f.Message, f.Subject, DecisionsFile)
}

// Undecided returns the findings that the text of kubernetes.decisions does not settle, and the faults of that text.
func Undecided(findings []Finding, decisions string) []Finding {
	var decided, pending []string
	for _, line := range dataLines(decisions) {
		if strings.HasPrefix(line, " ") {
			decided = append(decided, pending...)
			pending = nil
		} else {
			pending = append(pending, line)
		}
	}

	var open []Finding
	needed := map[string]bool{}
	for _, finding := range findings {
		needed[finding.Subject] = true
		if !slices.Contains(decided, finding.Subject) {
			open = append(open, finding)
		}
	}

	for _, subject := range pending {
		open = append(open, Finding{File: DecisionsFile, Message: fmt.Sprintf("`%s` has no reason below it", subject)})
	}
	for _, subject := range decided {
		if !needed[subject] {
			open = append(open, Finding{File: DecisionsFile, Message: fmt.Sprintf("`%s` settles nothing; remove it", subject)})
		}
	}
	return open
}

// dataLines returns the lines that are neither blank nor comments.
func dataLines(text string) []string {
	return slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool {
		return strings.TrimSpace(line) == "" || strings.HasPrefix(line, "#")
	})
}

// versions prints minors as "1.35, 1.36".
func versions(minors []int) string {
	var texts []string
	for _, minor := range minors {
		texts = append(texts, fmt.Sprintf("1.%d", minor))
	}
	return strings.Join(texts, ", ")
}
