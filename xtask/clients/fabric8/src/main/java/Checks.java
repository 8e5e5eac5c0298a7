import io.fabric8.kubernetes.api.model.ConfigMap;
import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.api.model.PodBuilder;
import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.dsl.PodResource;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderCallbacks;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderElectionConfigBuilder;
import io.fabric8.kubernetes.client.extended.leaderelection.resourcelock.LeaseLock;
import io.fabric8.kubernetes.client.informers.ResourceEventHandler;
import java.io.ByteArrayOutputStream;
import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** What Java operators need of a cluster, through fabric8 with its default settings. */
public final class Checks {
  private static final int WAIT_SECONDS_MAX = 90;
  private static final String NAMESPACE = "default";

  private final KubernetesClient client;

  private Checks(KubernetesClient client) {
    this.client = client;
  }

  /** Runs all checks against $KUBECONFIG. The argument is an image that has a shell. */
  public static void main(String[] args) throws Exception {
    try (var client = new KubernetesClientBuilder().build()) {
      var checks = new Checks(client);
      checks.informer();
      var pod = checks.startPod(args[0]);
      checks.exec(pod);
      checks.eviction(pod);
      checks.leaderElection();
    }
  }

  private void informer() throws Exception {
    var events = new LinkedBlockingQueue<String>();
    var maps = client.configMaps().inNamespace(NAMESPACE);
    var watched = maps.withName("watched");
    var map = new ConfigMapBuilder().withNewMetadata().withName("watched").endMetadata();

    try (var informer = watched.runnableInformer(0)) {
      informer.addEventHandler(new Recorder(events));
      informer.start().toCompletableFuture().get(WAIT_SECONDS_MAX, TimeUnit.SECONDS);

      maps.resource(map.addToData("a", "1").build()).create();
      expect("informer", "added {a=1}", next(events));
      watched.edit(old -> old.edit().addToData("a", "2").build());
      expect("informer", "updated {a=2}", next(events));
      watched.delete();
      expect("informer", "deleted {a=2}", next(events));
    }
  }

  private PodResource startPod(String image) {
    var manifest = new PodBuilder()
        .withNewMetadata().withName("shell").endMetadata()
        .withNewSpec().withTerminationGracePeriodSeconds(1L)
        .addNewContainer().withName("shell").withImage(image).withCommand("sleep", "3600")
        .endContainer().endSpec().build();
    var pod = client.pods().inNamespace(NAMESPACE).resource(manifest);
    pod.create();
    pod.waitUntilReady(WAIT_SECONDS_MAX, TimeUnit.SECONDS);
    return pod;
  }

  private void exec(PodResource pod) throws Exception {
    var output = new ByteArrayOutputStream();
    var errors = new ByteArrayOutputStream();
    var streams = pod.redirectingInput().writingOutput(output).writingError(errors);

    try (var exec = streams.exec("sh", "-c", "read line; echo got $line; echo oh >&2; exit 3")) {
      exec.getInput().write("input\n".getBytes());
      exec.getInput().flush();
      expect("exec, exit code", 3, exec.exitCode().get(WAIT_SECONDS_MAX, TimeUnit.SECONDS));
    }
    expect("exec, stdout", "got input", output.toString().strip());
    expect("exec, stderr", "oh", errors.toString().strip());
  }

  private void eviction(PodResource pod) {
    expect("eviction, accepted", true, pod.evict());
    pod.waitUntilCondition(Objects::isNull, WAIT_SECONDS_MAX, TimeUnit.SECONDS);
    expect("eviction, pod gone", true, pod.get() == null);
  }

  private void leaderElection() throws InterruptedException {
    var firstSaw = new LinkedBlockingQueue<String>();
    var first = campaign("first", firstSaw);
    expect("leader election, winner", "first", next(firstSaw));

    var secondSaw = new LinkedBlockingQueue<String>();
    final var second = campaign("second", secondSaw);
    expect("leader election, seen by a follower", "first", next(secondSaw));

    first.cancel(true);
    expect("leader election, successor", "second", next(secondSaw));
    second.cancel(true);
  }

  private CompletableFuture<?> campaign(String identity, BlockingQueue<String> leaders) {
    var config = new LeaderElectionConfigBuilder()
        .withName("checks")
        .withLock(new LeaseLock(NAMESPACE, "checks", identity))
        .withLeaseDuration(Duration.ofSeconds(8))
        .withRenewDeadline(Duration.ofSeconds(6))
        .withRetryPeriod(Duration.ofSeconds(1))
        .withLeaderCallbacks(new LeaderCallbacks(() -> {}, () -> {}, leaders::add))
        .build();
    return client.leaderElector().withConfig(config).build().start();
  }

  private static String next(BlockingQueue<String> events) throws InterruptedException {
    return events.poll(WAIT_SECONDS_MAX, TimeUnit.SECONDS);
  }

  private static void expect(String check, Object expected, Object actual) {
    if (!expected.equals(actual)) {
      throw new AssertionError(check + ": expected " + expected + ", got " + actual);
    }
    System.out.println("fabric8: " + check + ": " + actual);
  }

  private record Recorder(BlockingQueue<String> events) implements ResourceEventHandler<ConfigMap> {
    @Override
    public void onAdd(ConfigMap map) {
      events.add("added " + map.getData());
    }

    @Override
    public void onUpdate(ConfigMap old, ConfigMap map) {
      events.add("updated " + map.getData());
    }

    @Override
    public void onDelete(ConfigMap map, boolean finalStateUnknown) {
      events.add("deleted " + map.getData());
    }
  }
}
