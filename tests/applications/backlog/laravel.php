<?php
// Laravel's queue, with the loop of `artisan queue:work`: laravel.php fill|work. See __init__.py.

require "Illuminate/autoload.php";

use Illuminate\Container\Container;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Events\Dispatcher;
use Illuminate\Queue\Capsule\Manager;
use Illuminate\Queue\Worker;
use Illuminate\Queue\WorkerOptions;
use Illuminate\Redis\RedisManager;

const PRODUCERS = 32;

function record(string $line): void
{
    file_put_contents(getenv("LEDGER"), "$line\n", FILE_APPEND);
}

class BacklogJob
{
    public function fire($job, string $text): void
    {
        usleep((int) (getenv("JOB_SECONDS") * 1e6));
        record(rtrim($text, "."));
        $job->delete();
    }
}

class Reporter implements ExceptionHandler
{
    public function report(Throwable $error)
    {
        record("error: {$error->getMessage()}");
    }

    public function shouldReport(Throwable $error)
    {
        return true;
    }

    public function render($request, Throwable $error)
    {
        throw $error;
    }

    public function renderForConsole($output, Throwable $error)
    {
        throw $error;
    }
}

function connect(): Manager
{
    $container = new Container();
    $servers = ["default" => ["url" => getenv("REDIS_URL")]];
    $container->instance("redis", new RedisManager($container, "phpredis", $servers));
    $manager = new Manager($container);
    $manager->addConnection([
        "driver" => "redis",
        "queue" => "default",
        "retry_after" => (int) getenv("REDELIVERY_SECONDS"),
    ]);
    return $manager;
}

function fill(int $first): int
{
    $queue = connect()->getConnection();
    for ($number = $first; $number < getenv("JOBS"); $number += PRODUCERS) {
        $text = str_pad("job-$number", (int) getenv("JOB_BYTES"), ".");
        if ($number < getenv("JOBS") - getenv("DELAYED")) {
            $queue->push(BacklogJob::class, $text);
        } else {
            $queue->later(1, BacklogJob::class, $text);
        }
    }
    return 0;
}

function work(): int
{
    $manager = connect()->getQueueManager();
    $worker = new Worker($manager, new Dispatcher(), new Reporter(), fn () => false);
    // The worker that moves the due jobs receives them all. Nothing would restart it at 128 MB.
    return $worker->daemon("default", "default", new WorkerOptions(memory: 1024));
}

/** Runs a function in several processes, passes SIGTERM on, and returns whether all succeed. */
function run_processes(int $count, callable $run): bool
{
    $children = [];
    for ($index = 0; $index < $count; $index++) {
        $children[] = pcntl_fork() ?: exit($run($index));
    }
    pcntl_async_signals(true);
    $stop = fn () => array_map(fn ($child) => posix_kill($child, SIGTERM), $children);
    pcntl_signal(SIGTERM, $stop, restart_syscalls: false);
    $failures = 0;
    while (($child = pcntl_wait($status)) > 0 || pcntl_get_last_error() === PCNTL_EINTR) {
        $failures += $child > 0 && $status !== 0;
    }
    return $failures === 0;
}

$count = $argv[1] === "fill" ? PRODUCERS : (int) getenv("WORKERS");
exit(run_processes($count, $argv[1]) ? 0 : 1);
