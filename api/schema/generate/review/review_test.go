package review

import (
	"slices"
	"strings"
	"testing"
)

var (
	off    = Gate{}
	beta   = Gate{IsOn: true}
	stable = Gate{IsOn: true, IsStable: true}
)

// withGate returns releases from 1.35 on, with these states of the gate G.
func withGate(states ...Gate) []Release {
	var releases []Release
	for index, state := range states {
		releases = append(releases, Release{Minor: 35 + index, Gates: map[string]Gate{"G": state, "AllBeta": off}})
	}
	return releases
}

// withWidgets returns 1.35 to 1.37, which serve widgets from this minor on.
func withWidgets(since int) []Release {
	releases := []Release{{Minor: 35}, {Minor: 36}, {Minor: 37}}
	for index := since - 35; index < len(releases); index++ {
		releases[index].Resources = map[string]Resource{"g/v1 widgets": {widgets, scale, status}}
	}
	return releases
}

const (
	widgets = "R g/v1 widgets Widget cluster get,list short=w"
	scale   = "S scale autoscaling/v1 Scale get"
	status  = "S status g/v1 Widget get"
)

// expect requires one finding for each of the texts, which its line contains.
func expect(t *testing.T, findings []Finding, texts ...string) {
	t.Helper()
	contains := func(finding Finding, text string) bool { return strings.Contains(finding.String(), text) }
	if !slices.EqualFunc(findings, texts, contains) {
		t.Errorf("found %q, expected %q", findings, texts)
	}
}

func TestANewGateIsNamedWithItsLine(t *testing.T) {
	expect(t, Gates("# G on\nDropped on\n", withGate(off, beta, beta)), "G has no line; unless it is implemented: G off 36:missing")
}

func TestAGateThatKubernetesTurnsOnNeedsAState(t *testing.T) {
	releases := withGate(off, beta, beta)

	expect(t, Gates("G off", releases), "G is on in Kubernetes 1.36, 1.37")
	expect(t, Gates("G off 37:on", releases), "G is on in Kubernetes 1.36:")
	for _, state := range []string{"on", "optional", "internal", "missing"} {
		expect(t, Gates("G off 36:"+state, releases))
	}
}

func TestAGateThatKubernetesHasOffIsNotMissingAndIsOnOnlyForAReason(t *testing.T) {
	releases := withGate(off, beta)

	expect(t, Undecided(Gates("G missing", releases), ""), "G is off in Kubernetes 1.35: make it off, not missing")
	expect(t, Undecided(Gates("G on", releases), ""), "`early G`")
	expect(t, Undecided(Gates("G on", releases), "early G\n  Released.\n"))
	expect(t, Gates("G internal", releases))
}

func TestAStableGateIsMissingOnlyForAReason(t *testing.T) {
	findings := Gates("G missing", withGate(beta, stable))

	expect(t, Undecided(findings, ""), "G is stable in Kubernetes 1.36: implement it; or give the reason for `missing G`")
	expect(t, Undecided(findings, "missing G\n  Only for Windows.\n"))
}

func TestADroppedGateCountsAsStable(t *testing.T) {
	expect(t, Gates("G on\nOld missing\nOlder on", withGate(beta)), "`missing Old`")
}

func TestADecisionNeedsAReasonAndAFinding(t *testing.T) {
	findings := []Finding{{Subject: "missing A"}, {Subject: "missing B"}}

	expect(t, Undecided(findings, "missing A\nmissing B\n  One reason\n  for both.\n"))
	expect(t, Undecided(findings, "missing A\n  Why.\nmissing B\n"), "reason for `missing B`", "`missing B` has no reason")
	expect(t, Undecided(nil, "missing A\n  Why.\n"), "`missing A` settles nothing")
}

func TestAResourceIsServedFromTheReleaseInWhichKubernetesServesIt(t *testing.T) {
	check := func(options string) []Finding {
		return Resources(strings.Join([]string{widgets + options, status, scale}, "\n"), withWidgets(36), nil)
	}

	expect(t, check(" key=gadgets stored=g/v1beta1 since=36"))
	expect(t, check(" since=37"), "Kubernetes serves g/v1 widgets in 1.36:")
	expect(t, check(""), "does not serve g/v1 widgets by default in 1.35:")
}

func TestANewResourceIsNamedWithItsLines(t *testing.T) {
	expect(t, Resources("", withWidgets(37), nil), "`"+widgets+" since=37`, `"+scale+"`, `"+status+"`")
}

func TestANewSubresourceIsFound(t *testing.T) {
	expect(t, Resources(widgets+"\n"+status, withWidgets(35), nil), "g/v1 widgets differs")
}

func TestADeprecationIsRecordedOnceAServedReleaseHasIt(t *testing.T) {
	check := func(options string, minor int) []Finding {
		text := strings.Join([]string{widgets + options, scale, status}, "\n")
		return Resources(text, withWidgets(35), map[string]int{"g/v1 Widget": minor})
	}

	expect(t, check("", 37), "needs deprecated=37")
	expect(t, check(" deprecated=37", 37))
	expect(t, check("", 38))
	expect(t, check("", 33))
}

func TestAFieldIsNotDisabledOnceAllItsGatesAreOn(t *testing.T) {
	rules := "[a.v1 b.v1]\nOther,Spec check\n  alpha,beta,both,unmarked disabled free\n  gated gate=On\n"
	gates := map[string][]string{
		"b.v1.Spec alpha": {"Off"}, "b.v1.Spec beta": {"On"}, "b.v1.Spec both": {"On", "Off"}, "b.v1.Spec gated": {"On"},
	}
	newest := Release{Minor: 37, Gates: map[string]Gate{"On": beta, "Off": off}}

	expect(t, Fields(rules, gates, newest), "b.v1.Spec beta is on in Kubernetes 1.37: replace disabled by gate=On")
}

func TestOnlyAConformanceSpecWithANewNameNeedsADecision(t *testing.T) {
	oldest := ConformanceSpecs("    a.go:1: [sig-node] Pods stay [Conformance]\n    a.go:2: [sig-node] Pods: rise\n")
	newest := ConformanceSpecs(`The following spec names can be used:
    a.go:7: [sig-node] Pods [FeatureGate:G] stay [Conformance]
    a.go:8: [sig-node] Pods: rise [Conformance]
    a.go:9: [sig-node] Pods wait [NodeConformance]
`)

	expect(t, Specs(oldest, newest), "`spec Pods: rise`")
}
